"""Autopilot where it needs an operator: the printed commands and those of the manual work."""

import pytest

from tests.machines import advice
from tests.machines.rig import MARKS, at_once, eventually
from tests.waiting import until

pytestmark = [pytest.mark.long, *MARKS]


def lose_disks(machines, line, keep_config=False):
    for machine in machines:
        machine.power_off()
        machine.wipe(keep_config)
    for machine in machines:
        machine.power_on()
    at_once(lambda machine: machine.must(line), machines)


def all_vote(rig, machines):
    wanted = dict.fromkeys((machine.name for machine in machines), 1)
    assert eventually(lambda: machines[0].status() and machines[0].votes() == wanted, 90)
    rig.together(machines)


def test_after_the_loss_of_most_disks_check_names_the_one_remedy_that_works(rig):
    machines = a, b, c = rig.founded()
    lose_disks([a, b], rig.up_line(machines, "--expect 3 --wait 0"))
    stranded = f"{c.address}:7410 has no quorum"  # until c notices the loss, it refuses to replace a member
    for machine in a, b:
        (step,) = advice.finding(machine, "daemon_waiting", lambda row: stranded in row["cause"])["steps"]
        assert "vsync check" in step["text"]
    advice.finding(c, "absent_emptied", lambda row: "a, " in row["cause"] and "b, " in row["cause"])
    found = advice.finding(c, "no_quorum", lambda row: advice.steps_of(row, "gone"))
    assert {step["when"] for step in found["steps"]} == {"gone"}
    advice.follow(c, found, "gone")
    all_vote(rig, [c, a, b])


@pytest.mark.parametrize("keep_config", [True, False], ids=["the hosts wait", "a new cluster was founded"])
def test_after_the_loss_of_all_disks_a_backup_brings_the_client_keys_back(rig, keep_config):
    machines = a, b = rig.founded("ab")
    a.must("vsync clients add app --user nobody --output ../app.key")
    a.must("vsync backup ../saved")
    keys = a.must("vsync clients ls --json").out
    line = rig.up_line(machines, f"--expect 2 --wait 0 {rig.timer_options}")
    restore = "vsync restore ../saved --yes --dir DIR"
    lose_disks(machines, line, keep_config)
    if keep_config:
        found = advice.finding(a, "daemon_waiting", lambda row: advice.steps_of(row, "all_lost"))
        assert ["restore" in step["command"] for step in advice.steps_of(found, "all_lost")] == [True, False]
    else:
        all_vote(rig, machines)
        assert "vsync leave --force" in a.run(restore).said
        for machine in machines:
            machine.must("vsync leave --force --yes --dir DIR")
    a.must(restore)
    a.must(f"vsync autopilot set --expect 2 --secret-file {rig.secret}")
    if not keep_config:
        for machine in machines:
            machine.must(line)
    rig.together(machines)
    until(lambda: b.must("vsync clients ls --json").out == keys, "the client keys")


def test_after_a_revocation_a_node_with_a_new_address_needs_a_move(rig):
    a, b, c = rig.founded()
    assert "new address" in a.must("vsync autopilot revoke").out
    c.power_off()
    c.renumber("10.0.0.50")
    assert not c.boot()
    advice.follow(c, advice.finding(c, "address_lost"), "moved")
    all_vote(rig, [a, b, c])
