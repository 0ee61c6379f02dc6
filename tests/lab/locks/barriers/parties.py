"""The parties of the barriers, and the rules for what they are told.

BARRIER-EARLY     Each opening has N parties, which have N different numbers.
BARRIER-TOGETHER  If one party passes, so do the others, except those whose call fails during a fault.
BARRIER-ROUND     Two openings that are in use simultaneously have different generations.
BARRIER-LEAVE     Nobody leaves a double barrier while another party is inside and has a valid seat.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from dlm import errors
from dlm.client.aio.recipes import AsyncBarrier
from dlm.client.session.flows import Claims
from dlm.recipes.barrier import Passage
from tests.lab.locks.programs.process import Interrupted
from tests.lab.locks.programs.program import Program
from vsync.testing.evs_views import Violation

EXPECTED = (Interrupted, errors.LockTimeout, errors.LockLost, errors.NotConnected)


@dataclass(eq=False)
class Meeting:
    """One barrier. ``upheavals`` returns a number that rises with each fault and each view."""

    name: str
    parties: int
    met: Counter[str]
    upheavals: Callable[[], int]
    started: int = 0
    waiting: list[Program] = field(default_factory=list)  #: one entry for each call
    numbers: Counter[int] = field(default_factory=Counter)  #: of the parties that have passed
    unsure: int = 0  #: failed calls that an opening may have counted
    inside: dict[int, Passage] = field(default_factory=dict)

    @property
    def openings(self) -> int:
        """How often it must have opened."""
        return max(self.numbers.values(), default=0)

    async def attend(self, program: Program, timeout: float | None, stay_us: int | None) -> None:
        """Be a party; with ``stay_us`` that of a double barrier. Raises ``Violation``."""
        barrier = AsyncBarrier(program.client, self.name, self.parties)
        claims, before = Claims(), self.upheavals()
        self.started += 1
        self.waiting.append(program)
        try:
            try:
                passage = await barrier._arrive(claims, timeout, stays=stay_us is not None)
            except BaseException as error:
                is_calm = before == self.upheavals() and before >= 0
                self.unsure += not (is_calm and type(error) is errors.LockTimeout)
                raise
            finally:
                self.waiting.remove(program)
            self._passed(passage)
            if stay_us is not None:
                await self._stay(program, barrier, passage, stay_us)
        except EXPECTED as error:
            self.met[f"party: {type(error).__name__}"] += 1
        finally:
            claims._abandon()

    def _passed(self, passage: Passage) -> None:
        self.met["passed"] += 1
        self.numbers[passage.number] += 1
        if passage.number >= self.parties or self.openings * self.parties > self.started:
            raise Violation("BARRIER-EARLY", f"{self}: {self.started} calls have got {dict(self.numbers)}")

    async def _stay(self, program: Program, barrier: AsyncBarrier, passage: Passage, stay_us: int) -> None:
        for other in self._others_inside():
            if (other.generation, other.number) == (passage.generation, passage.number) and passage._seat.valid:
                raise Violation("BARRIER-ROUND", f"{self}: two parties are inside as {passage}")
        self.inside[id(passage)] = passage
        try:
            await program.process.sleep(stay_us)
        finally:
            del self.inside[id(passage)]
        peers = self._others_inside() if passage._gate.valid else []  # else the generations may have begun again
        await barrier._leave(passage, None)
        self.met["left together"] += 1
        if any(other.generation == passage.generation for other in self._others_inside() if other in peers):
            raise Violation("BARRIER-LEAVE", f"{self}: {program} has left before another party")

    def _others_inside(self) -> list[Passage]:
        return [each for each in self.inside.values() if each._seat.valid and each._gate.valid]

    def check_together(self) -> None:
        """Judge the calls that have ended, once the cluster is calm. Raises ``Violation``."""
        if self.openings * self.parties > self.numbers.total() + self.unsure:
            text = f"{self}: the numbers {dict(self.numbers)} have passed, and only {self.unsure} may have failed"
            raise Violation("BARRIER-TOGETHER", text)

    def __str__(self) -> str:
        return f"{self.name} of {self.parties} parties"
