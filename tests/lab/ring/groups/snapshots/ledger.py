"""The rules for snapshot files. Those for all replicas also hold, so an outdated file breaks DICT-ORDER.

SNAP-PROOF      A file that is used, corrupt, foreign or from an unknown ring continues only by ``resume``.
                A program does not see the state in its file before that file continues.
SNAP-KEPT       No generation begins without ``resume`` beside a file, or while the nodes remember one.
SNAP-MARK       A member sends no write before its file is durably marked as used.
SNAP-FILE       No crash, full disk or diverged copy destroys the previous snapshot. A file has one owner.
SNAP-PLANNED    Without faults there is no ``StateLost``, and the state continues if a complete copy is present.
SNAP-PROMPT     A close saves before a supervisor would kill the program. Nobody waits for a file that cannot help.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.lab.ring.groups.replicas.ledger import Ledger
from tests.lab.ring.groups.replicas.program import Program
from tests.lab.ring.groups.replicas.state import Write
from tests.lab.ring.groups.snapshots.volume import is_complete, is_marked
from vsync.replication import messages
from vsync.services.groups.writes import continues_generation
from vsync.testing.violation import Violation

if TYPE_CHECKING:
    from tests.lab.ring.groups.snapshots.world import SavingProgram


class SnapshotLedger(Ledger):
    """The rules of ``Ledger`` for planned operations assume that nothing is saved, so these replace them."""

    def __init__(self, programs: list[Program], is_planned: bool) -> None:
        super().__init__(programs, planned=False)
        self._is_planned = is_planned
        self.nodes_remember = True  #: no node has crashed, and every program has a file
        self._saving: dict[Program, SavingProgram] = {}
        self._batches: dict[int, list[int]] = {}  # by the number of a write: all writes of its batch

    def opens(self, program: SavingProgram) -> None:
        """A program starts from its file. It is owed an error if the state lacks writes of that file."""
        self._saving[program] = program
        if (saved := program.found) is not None:
            self._seen[program] = saved.generation, saved.entries
            self._interrupted[program] = program.runtime.now()

    def claims(self, program: SavingProgram, data: bytes) -> None:
        """A member asks the nodes to continue with its copy."""
        if continues_generation(data) and program.flaw and not program.generation:
            raise Violation("SNAP-PROOF", f"{program} continues from a file that is {program.flaw}")

    def look_at(self, program: Program) -> None:
        if program.log.entries and not program.generation:
            raise Violation("SNAP-PROOF", f"{program} has loaded {program.log.entries} without a proof")
        super().look_at(program)

    def _begin_generation(self, program: Program) -> None:
        if self._newest and not self._may_resume:
            saving = self._saving.get(program)
            if self.nodes_remember or (saving is not None and saving.had_file and saving.began_generation):
                raise Violation("SNAP-KEPT", f"{program} begins the generation {program.generation} unasked")
        super()._begin_generation(program)

    def sent(self, program: Program, message: bytes) -> None:
        super().sent(program, message)
        if messages.is_batch(message) and (decoded := messages.decode(message)) is not None:
            numbers = [Write.decode(data).number for data in decoded[1][-1]]
            self._batches |= dict.fromkeys(numbers, numbers)
        saving = self._saving.get(program)
        if saving is not None and messages.is_batch(message):
            content = saving.volume.durable()
            is_excused = saving.volume.is_full and not is_complete(content)  # it cannot create a file
            if not is_excused and not (content and is_complete(content) and is_marked(content)):
                raise Violation("SNAP-MARK", f"{program} writes, but its file is not marked as used")

    def used_disk(self, program: SavingProgram, before: bytes | None, *after: bytes | None) -> None:
        """A program has marked or saved its file, or has failed to. ``after`` has all files that it keeps."""
        if is_complete(before) and not any(map(is_complete, after)):
            raise Violation("SNAP-FILE", f"{program} has destroyed its previous snapshot")

    def saves(self, program: SavingProgram) -> None:
        """A program has written a new snapshot."""
        if program in self._diverged:
            raise Violation("SNAP-FILE", f"{program} saves a copy that has diverged")

    def check_loss(self, what: str) -> None:
        if self._is_planned and self._newest:
            raise Violation("SNAP-PLANNED", f"{what}, although nothing has failed")

    def is_complete(self, program: Program) -> bool:
        """True if the copy or the file of a program has every write that any node has ordered.

        If a write of its last batch has raised, it may lack the verdict on that batch, which counts as a change.
        """
        name, entries = self._seen.get(program, ("", []))
        is_newest = bool(name) and name == self._newest and not self._unapplied
        last_batch = self._batches[abs(entries[-1])] if entries else []
        may_lack_verdict = any(-number in entries for number in last_batch)
        return is_newest and not may_lack_verdict and len(entries) == len(self._generations[name].applied)

    def look_at_queue(self, program: Program) -> None:
        """A member does not act while its file is marked, so its queue is judged after its next step."""
        if (saving := self._saving.get(program)) is not None and saving.has_waited_for_disk:
            saving.has_waited_for_disk = False
        else:
            super().look_at_queue(program)

    def gives_up_writes(self, program: Program) -> None:
        """A member with a file gives up early if it cannot write."""
        if program.member.active:
            super().gives_up_writes(program)
