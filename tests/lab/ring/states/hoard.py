"""A program that fills the disks with a state of its own, and then empties them.

STATE-FULL  At a quota or on a full disk, every way to remove data works, and the space returns.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from tests.lab.ring.disks.files import WEIGHT
from tests.lab.ring.disks.stage import PATIENCE
from tests.lab.ring.states.ledger import Ledger
from tests.lab.ring.states.plan import DICTIONARY
from tests.lab.ring.states.program import Call, Program
from vsync.replicas import upload
from vsync.replicas.entries import Entries
from vsync.replicas.link import Machine
from vsync.replicas.values import MISSING
from vsync.replicas.writes import CLEAR, change
from vsync.services.states import log, quotas
from vsync.store import blocks
from vsync.testing.evs_views import Violation

if TYPE_CHECKING:
    from tests.lab.ring.simulator.host import SimNode
    from tests.lab.ring.states.world import World

WAYS = "clear", "keys", "delete"
VALUE = bytes(150)  #: It weighs about 0.6 MiB.

_FOR_ALL = (blocks, "RESERVE_BYTES"), (blocks, "LAST_BYTES"), (upload, "PIECE_BYTES"), (log, "FETCHED_BYTES")
_FOR_QUOTAS = "LOW_ROOM", "LEAST_LOG", "LEAST_REMOVAL"
#: The nodes and the library count the simulator's bytes, and the file counts weighted ones.
BUDGETS = {
    **{f"{module.__name__}.{name}": getattr(module, name) // WEIGHT for module, name in _FOR_ALL},
    **{f"{quotas.__name__}.{name}": getattr(quotas, name) // WEIGHT for name in _FOR_QUOTAS},
    "vsync.runtime.storage.store_file.RESERVE_BYTES": blocks.RESERVE_BYTES,
}


class Hoarder(Program):
    """Its state has no history, so no ledger judges it. A ``Replica`` declares its removals."""

    def __init__(self, world: World, node: SimNode, name: str, is_dictionary: bool) -> None:
        super().__init__(world, node, DICTIONARY, Ledger(name))
        self.entries, self._is_dictionary = (entries := Entries()), is_dictionary
        apply = entries.apply if is_dictionary else partial(entries.apply)
        self.copy.machine = Machine(apply, entries.save, entries.load)
        world.programs.append(self)

    def look(self) -> None:
        """There is nothing to show."""

    def start(self, verb: str, data: bytes | None = None) -> Call:
        """Start a read, or a write that is called ``add`` or ``remove``."""
        return self.world.start(self, f"hoard: {verb}", self._call(data, verb == "remove"))

    async def _call(self, data: bytes | None, is_removal: bool) -> str:
        await self.open(None)
        assert self.driver is not None
        error = (await self.driver.call(data, None, 0, is_removal and not self._is_dictionary)).error
        self.world.say(f"{self}: {error!r} with {len(self.entries)} keys")
        if error is not None:
            self.judge(self._check_error, error)
        return "ok" if error is None else getattr(error, "code", "") or type(error).__name__


class Hoard:
    """The steps of the episode. Each waits until it is done, and raises ``Violation`` if it never is."""

    def __init__(self, world: World, host: SimNode, is_dictionary: bool) -> None:
        self._world, self._name = world, f"hoard-{world.new_number()}"
        self._new_program = partial(Hoarder, world, host, self._name, is_dictionary)
        self._program = self._new_program()

    def fill(self, most: int) -> None:
        """Add keys until that is refused."""
        for key in range(most):
            if self._outcome(self._program.start("add", change(key, VALUE))) != "ok":
                return

    def restart(self) -> None:
        """Replace the program."""
        self._program.kill()
        self._program = self._new_program()

    def empty(self, way: str) -> None:
        """Remove all data in one of the ``WAYS``."""
        self._succeed("a read", lambda: self._program.start("read"))
        if way == "delete":
            self.restart()
            self._program.ledger.has_deletions = True
            self._succeed("a deletion", self._delete)
            return
        for data in [CLEAR] if way == "clear" else [change(key, MISSING) for key in self._program.entries.copy()]:
            self._succeed("a removal", partial(self._program.start, "remove", data))

    def add_again(self) -> None:
        """The space must have returned."""
        self._succeed("a write after the removals", lambda: self._program.start("add", change(0, b"")))

    def close(self) -> None:
        """Delete the state, so that it burdens no later episode."""
        self._program.kill()
        self._succeed("a deletion", self._delete)

    def _delete(self) -> Call:
        program = self._new_program()
        return self._world.start(program, "hoard: delete", program.command("delete"))

    def _outcome(self, call: Call) -> str:
        if not self._world.wait(PATIENCE, lambda: call.outcome):
            raise Violation("STATE-FULL", f"{call.name} has no answer")
        return call.outcome

    def _succeed(self, what: str, start: Callable[[], Call]) -> None:
        """A node needs a moment to measure its disk, and an earlier checkpoint may have to finish or fail."""
        for _ in range(2 * PATIENCE):
            if (outcome := self._outcome(start())) == "ok":
                return
            self._world.wait(0.5)
        raise Violation("STATE-FULL", f"{what} fails with {outcome}")
