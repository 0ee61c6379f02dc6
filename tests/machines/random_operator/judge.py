"""The programs that use locks while the operator works, and the verdict on their records."""

import itertools

from tests.machines.programs import Use, spans_by_name, two_holders
from tests.machines.rig import eventually

TURN_S = 0.8
GRANT_S = 90


class Judge:
    """Each machine has a local program, and each address a remote one. All of them use three locks.

    They take turns with ``turns``. One keeps ``guard`` while all others wait for it, so a second primary part
    shows as soon as it grants anything. The third lock is the program's own, and shows needless losses.
    """

    def __init__(self, rig):
        self._rig = rig
        self.key = rig.folder / "client.key"
        self._client = rig.add("client", "10.9.0.1")
        self._local, self._remote = {}, {}

    def watch(self, machine):
        """Start the programs that this machine lacks."""
        if machine not in self._local or not self._local[machine].is_running():
            self._local[machine] = machine.program(*_uses(f"on-{machine.number}", None))
        if machine.address not in self._remote:
            url = f"vsync://{machine.address}?key={self.key}"
            self._remote[machine.address] = self._client.program(*_uses(f"via-{machine.address}", url))

    def own_locks(self, machine):
        """Return for both programs of a machine the fencing token of their own lock, or 0 if it is not valid."""
        programs = self._local[machine], self._remote[machine.address]
        return {program.uses[0].name: program.fence(program.uses[0].name) for program in programs}

    def check_safety(self):
        """No lock had two holders, each grant had a higher token than the one before, and no process crashed."""
        pairs = two_holders(self._rig.programs)
        assert not pairs, f"two valid holders at {pairs[0][1].first - self._rig.began:.1f} s: {pairs[0]}"
        for spans in spans_by_name(self._rig.programs):
            for earlier, later in itertools.pairwise(spans):
                is_same_grant = (earlier.holder, earlier.fence) == (later.holder, later.fence)
                assert is_same_grant or later.fence > earlier.fence, f"a token does not rise: {earlier}, {later}"
        for program in self._rig.programs:
            assert "Traceback" not in program.errors(), f"traceback of a program:\n{program.errors()}"
        for machine in self._rig.machines:
            assert "Traceback" not in machine.log(), f"traceback in the log of {machine}"

    def check_service(self, machines):
        """Wait until ``turns`` moves on, and all programs of these machines have their own locks. Return those."""
        before = self._last_turn()
        assert eventually(lambda: self._last_turn() != before, GRANT_S), "the contended lock is not granted"
        locks = {}

        def missing():
            locks.update({machine: self.own_locks(machine) for machine in machines})
            return [name for own in locks.values() for name, fence in own.items() if not fence]

        assert eventually(lambda: not missing(), GRANT_S), f"a healthy cluster does not grant {missing()}"
        return locks

    def _last_turn(self):
        spans = (span for program in self._rig.programs for span in program.spans() if span.name == "turns")
        return max((span.first for span in spans), default=0)


def _uses(own, url):
    return Use(own, url), Use("guard", url), Use("turns", url, TURN_S)
