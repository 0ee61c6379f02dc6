"""Rollouts that look only at readiness, long before any dead node is removed."""

import itertools

import pytest

from tests.machines.programs import two_holders
from tests.machines.rig import MARKS, Rig, at_once, eventually

pytestmark = [pytest.mark.long, *MARKS]

PATIENCE_S = 90


class Rollout:
    """Each running host has a program that holds a lock of its own."""

    def __init__(self, rig, options):
        self.rig, self._options = rig, f"--remove-after 10m --leave-on-stop {options}"
        self.hosts = rig.founded(options=self._options)
        self._programs = {}
        self._hold(self.hosts)

    def start(self, *hosts):
        """Return as soon as they are ready."""
        self.hosts += hosts
        line = self.rig.up_line(self.hosts, f"--expect 3 --wait {PATIENCE_S}s {self._options}")
        at_once(lambda host: host.must(line), hosts)
        for host in hosts:
            self._programs[host] = host.hold(f"{host}/{len(self.rig.programs)}")

    def end(self, how, *hosts):
        """``how`` is ``stop`` or ``kill``. The programs of these hosts do not survive."""
        for host in hosts:
            self.hosts.remove(host)
            assert not self._programs.pop(host).losses()
        at_once(
            lambda host: host.kill_daemon() if how == "kill" else host.must("vsync stop --force --dir DIR"), hosts
        )
        at_once(lambda host: host.power_off(), hosts)

    def voters(self):
        return {name: votes for name, votes in self.hosts[0].votes().items() if votes}

    def judge(self):
        assert eventually(lambda: all(each.valid() for each in self._programs.values()), PATIENCE_S)
        for program in self._programs.values():
            assert (program.losses(), program.errors(), len(program.fences())) == ([], "", 1)
        assert not two_holders(self.rig.programs)

    def _hold(self, hosts):
        self._programs |= {host: host.hold(host.name) for host in hosts}
        self.judge()


@pytest.mark.parametrize("options", ["--voters 3", ""], ids=["three voters", "every joiner votes"])
def test_all_hosts_are_replaced_twice_stop_before_start(options):
    with Rig() as rig:
        rollout = Rollout(rig, options)
        for name, how in zip("defghi", itertools.cycle(("stop", "kill"))):
            rollout.end(how, rollout.hosts[0])
            rollout.start(rig.add(name))
            assert rollout.voters() == {host.name: 1 for host in rollout.hosts}
        rollout.judge()


def test_the_voters_restart_in_turn_and_then_all_standbys_are_killed():
    with Rig() as rig:
        rollout = Rollout(rig, "--voters 3")
        voters, standbys = list(rollout.hosts), [rig.add(name) for name in "def"]
        rollout.start(*standbys)
        rollout.judge()
        assert rollout.voters() == dict.fromkeys("abc", 1)
        for voter, how in zip(voters, ("stop", "kill", "stop"), strict=True):
            rollout.end(how, voter)
            assert eventually(lambda name=voter.name: name not in rollout.voters(), PATIENCE_S)
            voter.power_on()
            rollout.start(voter)
            voter.must("vsync status --ready")
        rollout.judge()
        rollout.end("kill", *standbys)
        rig.together(voters)
        assert rollout.voters() == dict.fromkeys("abc", 1)
        rollout.judge()


def test_scaling_down_by_two_voters_at_once_costs_no_lock():
    with Rig() as rig:
        rollout = Rollout(rig, "--voters 3")
        rollout.start(*(rig.add(name) for name in "de"))
        rollout.judge()
        rollout.end("stop", *rollout.hosts[:2])
        assert eventually(lambda: rollout.voters() == dict.fromkeys("cde", 1), PATIENCE_S)
        rollout.judge()
