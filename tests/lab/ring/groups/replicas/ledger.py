"""The rules for replicas of a ``Log``. Each copy shows its history, so no search for an order is needed.

DICT-ORDER      The copies of a generation are prefixes of one history, and each call has its place in it.
DICT-ONCE       No write is applied twice. One that was given up is not sent again, and a refused one never counts.
DICT-DIVERGED   Confirmed calls agree on which writes have raised. ``Diverged`` needs a write with two outcomes.
DICT-KEPT       A program whose copy loses writes gets ``StateLost`` before its next answer. A generation begins
                only by ``resume``, or when all copies of the last one have ended or were interrupted. A generation
                answers no call that begins after a later one has done so.
DICT-PLANNED    Without faults there is no ``StateLost`` and no new generation while an open replica has all writes.
DICT-HANDOVER   Without faults, a replica that closes beside one that stays passes the state on, and does not hang.
DICT-FINISH     ``close`` does not give up on submitted writes while they are being answered.
DICT-VERSION    No copy has a write above the version of its program. A refusal needs such a write.
DICT-QUEUE      Calls that were given up do not pile up in a member's queue.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from tests.lab.ring.groups.histories import generation_order
from tests.lab.ring.groups.replicas.runtime import SECOND
from tests.lab.ring.groups.replicas.state import Rejected, Write
from vsync.client.events import View
from vsync.client.session_groups import FINISH_S
from vsync.errors import Diverged, NotConnected, OutdatedMember, ResultLost, StateLost, TransferFailed
from vsync.replication import messages
from vsync.replication.driver.rejoin import PATIENCE_S
from vsync.testing.violation import Violation
from vsync.types import RingId

if TYPE_CHECKING:
    from tests.lab.ring.groups.replicas.program import Program, Request


@dataclass
class _Generation:
    applied: list[int] = field(default_factory=list)  #: the writes that any copy has had
    confirmed: list[int] = field(default_factory=list)  #: the entries that any answer has vouched for


class Ledger:
    """Is told what the ``programs`` do, and raises ``Violation``. ``planned``: the run has no faults."""

    def __init__(self, programs: list[Program], planned: bool) -> None:
        self._programs, self._planned = programs, planned
        self._generations: dict[str, _Generation] = {}
        self._newest = ""
        self.nodes_are_replaced = False  #: a removed node may continue to run, with a copy that nobody knows of
        self._may_resume = False  # a call of ``resume`` may still begin a generation
        self._resumed_in = ""  # the newest generation that it may have begun
        self._seen: dict[Program, tuple[str, list[int]]] = {}  # generation and entries at the last look
        self._outcomes: set[int] = set()  # every entry that ``apply`` has made
        self._disputed: set[int] = set()  # risky writes that have had both outcomes
        self._given_up: set[bytes] = set()
        self._refused: set[int] = set()
        self._versions: dict[int, int] = {}  # by the number of a write that was ordered
        self._a_save_has_failed = False
        self._owed_an_error: set[Program] = set()  # their copies have lost writes
        self._witnesses: set[Program] = set()  # they have lived through a real loss, and have had no answer since
        self._beside: dict[Program, set[Program]] = {}  # for an undisturbed close: who was there when it began
        self._interrupted: dict[Program, float] = {}  # with the time of the first interruption
        self._heirs: set[Program] = set()  # they stayed at the last close, so they must get the state
        self._writers: dict[int, Program] = {}  # by the number of a write that was sent
        self._diverged: set[Program] = set()
        self._ordered: set[bytes] = set()  # the batches that a node has delivered in the ring of their epoch
        # The writes of those batches that no replica has applied, each with the calls that had begun before it was
        # ordered. A write is forgotten when a later call is confirmed, because that call's replica has passed it.
        self._unapplied: dict[int, set[Request]] = {}

    # -- copies

    def applied(self, write: Write, entry: int) -> None:
        """``apply`` has made this entry. The member would swallow a ``Violation`` here."""
        self._outcomes.add(entry)
        self._unapplied.pop(write.number, None)
        if write.kind == "risky" and -entry in self._outcomes:
            self._disputed.add(write.number)

    def look_at(self, program: Program) -> None:
        """Check a copy that may have changed."""
        name, entries = program.generation, program.log.entries
        former_name, former = self._seen.get(program, ("", []))
        is_known = name in self._generations  # a file can have one that its program saved before any look
        if not name or (is_known and (name, entries) == (former_name, former)):
            return
        if not is_known:
            self._begin_generation(program)
        self._seen[program] = name, entries.copy()
        numbers, history = program.log.numbers(), self._generations[name].applied
        if len(set(numbers)) < len(numbers) or self._refused.intersection(numbers):
            raise Violation("DICT-ONCE", f"{program} has the writes {numbers}; refused: {sorted(self._refused)}")
        if too_new := [number for number in numbers if self._versions.get(number, 0) > program.log.version]:
            raise Violation("DICT-VERSION", f"{program} of version {program.log.version} has the writes {too_new}")
        if not _extend(history, numbers):
            raise Violation("DICT-ORDER", f"{program} has {numbers} in {name}, and another copy had {history}")
        if numbers[: len(former)] != list(map(abs, former)):
            if name == former_name:
                raise Violation("DICT-ORDER", f"{program} goes back from {former} to {entries} within {name}")
            self._owed_an_error.add(program)

    def _begin_generation(self, program: Program) -> None:
        name = program.generation
        self._check_abandoned_copies(name)
        if generation_order(name) > generation_order(self._newest):
            self.check_loss(f"{program} begins the generation {name}")
            self._witnesses = set(self._programs) if self._newest else set()
            self._newest = name
            self._heirs.clear()
        self._generations[name] = _Generation()

    def resumes(self) -> None:
        """A program calls ``resume``."""
        self._may_resume = True

    def _check_abandoned_copies(self, name: str) -> None:
        """A generation begins. Unless a program has asked for that, no intact copy of an earlier one may exist."""
        if self._may_resume:
            self._resumed_in = max(name, self._resumed_in, key=generation_order)
            self._may_resume = any(each.has_joined and each.member.resuming for each in self._programs)
        for other, (its_name, _) in self._seen.items() if not self.nodes_are_replaced else ():
            is_earlier = generation_order(self._resumed_in) <= generation_order(its_name) < generation_order(name)
            is_intact = other.group is not None and other not in self._interrupted and not other.node.leaving
            if is_earlier and is_intact:
                raise Violation("DICT-KEPT", f"the generation {name} begins, while {other} has a copy")

    def lag(self, program: Program) -> int:
        """Return how many writes of its generation another copy has applied, and this one has not."""
        generation = self._generations.get(program.generation)
        return len(generation.applied) - len(program.log.entries) if generation else 0

    def diverged(self, program: Program, error: Exception) -> None:
        """A replica ends with ``Diverged``."""
        self.interrupted(program)
        if not self._disputed.intersection(program.log.numbers()):
            raise Violation("DICT-DIVERGED", f"{program} has no risky write with two outcomes, but: {error}")
        self._diverged.add(program)

    def refused(self, program: Program, error: Exception) -> None:
        """A replica stops with ``OutdatedMember``."""
        self.interrupted(program)
        if not self._is_outdated(program):
            raise Violation("DICT-VERSION", f"{program} knows every write, but: {error}")

    def _is_outdated(self, program: Program) -> bool:
        return program.log.version < max(self._versions.values(), default=0)

    # -- calls

    def confirmed_lengths(self) -> dict[str, int]:
        """Return how many writes are confirmed in each generation."""
        return {name: len(generation.confirmed) for name, generation in self._generations.items()}

    def given_up(self, request: Request) -> None:
        """A call has timed out."""
        if request.write is not None:
            self._given_up.add(request.write.encode())

    def look_at_queue(self, program: Program) -> None:
        """Check the unsent calls of a member that has just acted."""
        if (queued := len(program.member.outbox.waiting)) > 2 * program.most_calls:
            text = f"{program} has {queued} calls in its queue, but never waited for over {program.most_calls}"
            raise Violation("DICT-QUEUE", text)

    def sent(self, program: Program, message: bytes) -> None:
        """A member sends a message."""
        if not messages.is_batch(message) or (decoded := messages.decode(message)) is None:
            return
        writes = decoded[1][-1]
        if late := sorted(self._given_up.intersection(writes)):
            raise Violation("DICT-ONCE", f"{program} sends {late} after the caller has given up")
        self._writers |= {Write.decode(data).number: program for data in writes}

    def ordered(self, message: bytes, ring: RingId) -> None:
        """A node delivers the message of a member in this ring, perhaps to no replica."""
        if message in self._ordered or not messages.is_batch(message):
            return
        if (decoded := messages.decode(message)) is None:
            return
        epoch, *_, writes = decoded[1]
        if epoch[:2] != ring:
            return  # the batch does not count, and its writer sends it again
        self._ordered.add(message)
        earlier_calls = {call for each in self._programs for call in each.calls}
        for number, _, version in map(Write.decode, writes):
            self._versions[number] = version
            if not self._outcomes & {number, -number}:
                self._unapplied[number] = earlier_calls

    def answered(self, program: Program, request: Request, result: Any, error: Exception | None) -> None:
        """A call has returned or raised."""
        self.look_at(program)
        write = request.write
        if error is None or isinstance(error, Rejected | ResultLost):
            self._confirm(program, request, result, error)
        elif isinstance(error, StateLost):
            if program not in self._owed_an_error | self._witnesses:
                self.check_loss(f"{program} gets {error!r}")
            self._owed_an_error.discard(program)
        elif isinstance(error, OutdatedMember) and write and write.version:
            self._refused.add(write.number)
            if self._outcomes & {write.number, -write.number}:
                raise Violation("DICT-ONCE", f"{write} was applied, but {program} gets {error!r}")
        elif isinstance(error, Diverged):
            self.diverged(program, error)
        elif not self._is_expected(program, request, error):
            raise Violation("DICT-ORDER", f"{write or 'a read'} of {program} has raised {error!r}")

    def _is_expected(self, program: Program, request: Request, error: Exception) -> bool:
        is_reconnecting = isinstance(error, NotConnected) and program.group is None
        if is_reconnecting and (request.has_timed_out or self._is_overdue(program)):
            return True
        if isinstance(error, NotConnected):  # the fate of a write may be unknown after a fault or a loss
            return not self._planned or program in self._witnesses or self._is_outdated(program)
        return self._a_save_has_failed if isinstance(error, TransferFailed) else isinstance(error, TimeoutError)

    def _is_overdue(self, program: Program) -> bool:
        return program.runtime.now() >= self._interrupted[program] + PATIENCE_S

    def _confirm(self, program: Program, request: Request, result: Any, error: Exception | None) -> None:
        name, entries, write = program.generation, program.log.entries, request.write
        if not name:
            raise Violation("DICT-ORDER", f"{program} gets an answer without a copy")
        if program in self._owed_an_error:
            raise Violation("DICT-KEPT", f"the copy of {program} has lost writes, and it gets no StateLost")
        self._check_generation_is_last(program, request)
        if name == self._newest:
            self._witnesses.discard(program)
            self._unapplied = {number: calls for number, calls in self._unapplied.items() if request in calls}
        place = _place_of(write, program, result, error) if write else len(entries)
        if place < (least := request.confirmed.get(name, 0)):
            text = f"{write or 'a read'} of {program} follows {place} writes, but {least} were confirmed before"
            raise Violation("DICT-ORDER", text)
        confirmed = self._generations[name].confirmed
        if not _extend(confirmed, entries[: place + 1]):
            raise Violation("DICT-DIVERGED", f"{program} confirms {entries[: place + 1]}, another one {confirmed}")

    def _check_generation_is_last(self, program: Program, request: Request) -> None:
        written = [name for name, length in request.confirmed.items() if length]
        if program.generation in written and not self.nodes_are_replaced:
            last = max(written, key=generation_order)
            if last != program.generation:
                raise Violation("DICT-KEPT", f"{program} continues {program.generation} after writes in {last}")

    # -- needless loss

    def check_loss(self, what: str) -> None:
        """The state counts as lost, as ``what`` says. Without faults, no open replica may have it."""
        if not self._planned:
            return
        for program in filter(self._has_everything, self._programs):
            raise Violation("DICT-PLANNED", f"{what}, although {program} has all writes of {self._newest}")
        for program in filter(self._heirs.__contains__, self._programs):
            raise Violation("DICT-HANDOVER", f"{what}, although {program} stayed when the last copy was closed")

    def _has_everything(self, program: Program) -> bool:
        is_open = not program.ended and (program.habits.reconnects or program.group is not None)
        name, entries = self._seen.get(program, ("", []))
        if not is_open or not name or name != self._newest or self._has_abandoned_write():
            return False
        generation = self._generations[name]
        may_be_overruled = self._disputed.intersection(map(abs, set(entries) - set(generation.confirmed)))
        return len(entries) == len(generation.applied) and not may_be_overruled

    def _has_abandoned_write(self) -> bool:
        """True if a diverged replica has left a write that is ordered, but in no copy.

        The nodes cannot tell that write from a confirmed one, so no copy is complete for them.
        """
        return any(self._writers.get(number) in self._diverged for number in self._unapplied.keys() - self._refused)

    def closing(self, program: Program) -> None:
        """A program calls ``close``."""
        view = program.view
        if program.group is not None and view is not None and view.primary and program.generation:
            present = (each for each in self._programs if each.group and each.group.me in view.members)
            self._beside[program] = set(present)

    def closed(self, program: Program, handed_over: bool | None) -> None:
        """``close`` returns; with ``None`` if its time is over."""
        beside = self._beside.pop(program, None)
        has_everything = self._has_everything(program)
        stayers = {each for each in beside or () if not each.closing and not each.ended}
        may_await_a_return = not stayers and any(
            each.habits.reconnects for each in self._interrupted.keys() - {program}
        )
        must_finish = self._planned and beside is not None and has_everything and not may_await_a_return
        if handed_over is None and program.close_timeout < FINISH_S:
            self._heirs.clear()  # the program has chosen not to wait for them
            return
        if must_finish and handed_over is None:
            raise Violation("DICT-HANDOVER", f"the close of {program} hangs: {program.member.waits_for()}")
        if has_everything:
            self._heirs = stayers
        elif program.generation or program in self._heirs:
            self._heirs &= stayers

    def gives_up_writes(self, program: Program) -> None:
        """``close`` stops waiting for the submitted writes, some of which have no answer yet."""
        idle_s = program.runtime.now() - program.answered_at / SECOND
        if idle_s < program.close_timeout:
            raise Violation("DICT-FINISH", f"{program} gives up its writes {idle_s:.3f} s after an answer")

    def viewed(self, program: Program, view: View) -> None:
        """Without a quorum, a member that closes cannot reach anybody."""
        if not view.primary:
            self._beside.pop(program, None)

    def save_failed(self, program: Program) -> None:
        """``save`` raises, so this program may be unable to hand its state over."""
        self._a_save_has_failed = True
        self._beside.pop(program, None)

    def was_interrupted(self, program: Program) -> bool:
        """True if a program has ever lost its connection or missed events."""
        return program in self._interrupted

    def interrupted(self, program: Program) -> None:
        """A program ends or misses events. It may be the one to which the state was handed."""
        self._interrupted.setdefault(program, program.runtime.now())
        self._heirs.clear()
        self._beside.pop(program, None)
        for beside in self._beside.values():
            beside.discard(program)


def _place_of(write: Write, program: Program, result: Any, error: Exception | None) -> int:
    """Return the index of a confirmed write in the copy of its writer, and check its result."""
    entries, numbers = program.log.entries, program.log.numbers()
    if write.number not in numbers:
        raise Violation("DICT-ORDER", f"{write} is confirmed, but {program} has {entries}")
    place = numbers.index(write.number)
    is_right = isinstance(error, Rejected) if entries[place] < 0 else result == place
    if not is_right and not isinstance(error, ResultLost):
        raise Violation("DICT-ORDER", f"{write} gives {error or result!r}, but {program} has {entries}")
    return place


def _extend(history: list[int], copy: list[int]) -> bool:
    """Return whether one list is a prefix of the other. If so, ``history`` becomes the longer one."""
    if history[: len(copy)] != copy[: len(history)]:
        return False
    history.extend(copy[len(history) :])
    return True
