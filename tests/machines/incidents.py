"""What the incident tests of managed clusters share."""

from tests.machines.advice import finding, follow, steps_of
from tests.machines.rig import eventually


def diagnosed(machine, code, level, words):
    """Wait for the finding with this code whose cause has these words, and return it."""
    found = finding(machine, code, lambda row: words in row["cause"])
    assert found["level"] == level, found
    return found


def open_firewall(machine):
    machine.firewall()


def stop(machine):
    machine.must("vsync stop --force --dir DIR")


def wait_for_members(machine, names):
    assert eventually(lambda: machine.members() == sorted(names), 90), machine.members()


def override(machine):
    """Let this machine go on alone."""
    wait_for_members(machine, [machine.name])
    machine.must("vsync bootstrap --override --yes")
    assert eventually(machine.is_primary, 90)


def give_up_the_others(machine):
    """Follow the advice for a majority that is gone for good."""
    follow(machine, finding(machine, "no_quorum", lambda row: steps_of(row, "gone")), "gone")


def replace(old, member):
    """Switch a machine off, and return its successor, which has another address."""
    old.power_off()
    assert eventually(lambda: old.name not in member.members(), 90)
    new = old.rig.add(old.name)
    new.must(f"{member.invite(f'--replace {old.name}')} --dir DIR")
    return new
