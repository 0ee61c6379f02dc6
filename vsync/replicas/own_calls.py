"""A member's own calls, until they are answered.

One batch of writes is in flight at a time, and the next one collects meanwhile. A batch has a serial number, by
which the nodes drop a repetition, so it is simply sent again after any interruption, at any node. Its entry in the
log is the only answer that counts.

A repetition omits the calls that were given up. The form that is stored first counts. Its length identifies it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from typing import Any

from vsync.errors import NotConnected, OutdatedMember, RequestFailed, ResultLost
from vsync.replicas.applier import Applier, Failed
from vsync.replicas.compaction import Compaction
from vsync.replicas.link import CONTENDED, Answer, Asker, Link, describe
from vsync.replicas.writes import only_removes

BATCH_BYTES = 256 << 10
BATCH_CALLS = 2000

_UNKNOWN_FATE = "this member was cut off during a write to {!r}; read the state to see whether it was applied"
_RESULT_LOST = "the write was applied while this member was behind, and apply may have raised; check the state"

_IS_OPTIONAL = attrgetter("is_optional")

Error = Callable[[], Exception]  #: Each call gets an exception of its own.


@dataclass(slots=True, eq=False)
class Call:
    """A write, or a read, which has no data. ``done`` is called at most once."""

    is_write: bool
    data: bytes
    done: Callable[[Any, Exception | None], None]
    version: int
    has_timeout: bool
    shrinks: bool = False  #: The program has declared that this write only removes something.
    generation: str = ""  #: If the state has another one, the write is not sent, and its result is ``None``.
    is_optional: bool = False  #: The library has made this write, so the program is not told of its failure.
    #: The write has been chosen for a batch, and not refused. The member sets this before it reads ``is_over``, so
    #: a caller that has given up, and then finds it false, knows that nothing will be written.
    may_count: bool = False
    is_over: bool = False  #: It is answered, or nobody waits for it.
    index: int | None = None  #: the entry that has this write, or that this read must see
    after: list[Call] | None = None  #: A read waits for the writes that were submitted before it.
    queues: tuple[dict[Call, None], ...] = ()

    def give_up(self) -> None:
        """Withdraw it. The caller's thread frees the memory, because the member's may be blocked."""
        self.is_over = True
        for queue in reversed(self.queues):
            queue.pop(self, None)

    def finish(self, result: Any, error: Exception | None) -> None:
        """Answer it, unless it is over."""
        was_over, self.is_over = self.is_over, True
        self.give_up()
        if not was_over:
            self.done(result, error)


def are_over(calls: list[Call] | None) -> bool:
    """True if nobody waits for any of these calls. It shortens the list, so that repeating it is cheap."""
    while calls and calls[-1].is_over:
        calls.pop()
    return not calls


@dataclass(slots=True)
class _Batch:
    serial: int
    calls: list[Call]
    seen: int = 0  #: The log had none of it up to this entry.
    forms: dict[int, list[Call]] = field(default_factory=dict)  #: by length: those that may have been ordered
    is_stored: bool = False
    needs_save: bool = False
    has_saved: bool = False
    is_withdrawn: bool = False  #: Only its empty form is sent, to learn whether an earlier one counts.


class Outbox:
    """Any thread may call ``add`` and ``calls``. All else is for the member, unless it says otherwise."""

    def __init__(self, link: Link, version: int) -> None:
        self.applier = Applier(link, version, self._on_own)
        self.compaction = Compaction(link, self.applier)
        self.failure: Exception | None = None  #: of the last write that the member has failed
        self.save_at = 0.0  #: Until then a checkpoint is due only if a write needs one.
        self._link, self._is_dictionary = link, self.applier.is_dictionary
        self._writer, self._reader = Asker(link), Asker(link)
        self._gathering = Gathering(link)
        # A call stays in its queues until it is over. Other threads change them, so only copies are iterated.
        self._writes: dict[Call, None] = {}
        self._submitted: dict[Call, None] = {}
        self._reads: dict[Call, None] = {}
        self._batch: _Batch | None = None
        self._applied: deque[tuple[int, list[Call], list[Any]]] = deque()  # they wait for a verdict
        self._serial = self._added = self._confirmed = 0
        self._is_save_wanted = False
        self._generation = ""  # of the program's copy

    def add(self, call: Call, is_submitted: bool = False) -> None:
        """Take a call. ``is_submitted``: its caller does not wait, and may read next."""
        if call.is_write:
            self._added += not call.is_optional
            call.queues = (self._writes, self._submitted) if is_submitted else (self._writes,)
        else:
            call.after, call.queues = list(self._submitted.copy()), (self._reads,)
        for queue in call.queues:
            queue[call] = None
        if call.is_over:  # the member was faster
            call.give_up()

    def calls(self) -> list[Call]:
        """Return those that somebody waits for."""
        return [*self._writes.copy(), *self._reads.copy()]

    def submitted(self) -> list[Call]:
        """Return the open writes for which no caller waits. Any thread may call it."""
        return list(self._submitted.copy())

    @property
    def has_submitted_writes(self) -> bool:
        """True if a read would have to wait for one."""
        return bool(self._submitted)

    @property
    def has_unconfirmed_writes(self) -> bool:
        """True unless all writes so far are confirmed."""
        return self._confirmed < self._added

    # -- sending

    def act(self) -> None:
        """The member has read all that its node has sent. Answer what can be answered, and send what is waiting."""
        while self._applied and self.applier.is_settled(self._applied[0][0]):
            _, calls, results = self._applied.popleft()
            self._gathering.answered(sum(call not in self._submitted for call in calls), self._added)
            for call, result in zip(calls, results, strict=True):
                call.finish(*((None, result.error) if type(result) is Failed else (result, None)))
        self._gathering.observe(self._added)
        if self._batch or (self._writes and self._gathering.is_over()):
            self._write()
        if self._reads:
            self._read()

    def _read(self) -> None:
        unasked = []
        for call in self._reads.copy():
            if call.index is None:
                unasked.append(call)
            elif are_over(call.after) and self.applier.is_settled(call.index):
                call.finish(None, None)
        if unasked and self._reader.is_free():
            self._reader.ask("sync", {}, partial(_set_index, unasked))

    def _write(self) -> None:
        batch = self._batch
        if (batch is not None and (batch.is_stored or batch.needs_save)) or not self._writer.is_free():
            return
        if batch is None or not (batch.forms or any(not call.is_over for call in batch.calls)):
            self._serial += 1
            batch = self._batch = _Batch(self._serial, calls) if (calls := self._take()) else None
            if batch is None:
                return
        calls = [] if batch.is_withdrawn else [call for call in batch.calls if not call.is_over]
        on_refusal = partial(self._on_refusal, batch, None if len(calls) in batch.forms else len(calls))
        batch.forms[len(calls)], batch.seen = calls, self.applier.index
        writes = [call.data for call in calls]
        args = {
            "serial": batch.serial, "seen": batch.seen, "writes": writes, "saved": batch.has_saved,
            "version": max((call.version for call in calls), default=0),
            "shrinks": all(map(self._shrinks, calls)),
        }  # fmt: skip
        self._gathering.sent()
        self._writer.ask("write", args, partial(self._on_stored, batch), on_refusal)

    def _shrinks(self, call: Call) -> bool:
        return call.shrinks or (self._is_dictionary and only_removes(call.data))

    def _take(self) -> list[Call]:
        taken: list[Call] = []
        size = 0
        for call in self._writes.copy():
            if call.is_over:  # a signal handler may have interrupted this
                call.give_up()
            if call.is_over or call.index is not None or (call.version and self._fails_by_version(call)):
                continue
            if call.generation and call.generation != self._generation:
                call.finish(None, None)
                continue
            size += len(call.data)
            if taken and (size > BATCH_BYTES or len(taken) >= BATCH_CALLS):
                break
            call.may_count = True
            taken.append(call)
        return taken

    def _fails_by_version(self, call: Call) -> bool:
        """An older member that is going to be refused does not hold up writes that the state already requires."""
        older = [peer.process for peer in self._link.peers.values() if peer.version < call.version]
        if older and call.version > self.applier.version:
            needed = "the library of 0.8.0" if self._is_dictionary else f"version {call.version}"
            why = f"the write needs {needed}, which is not running at {describe(older)}"
            text = f"nothing was written to {self._link.group.name!r}: {why}. Finish the deploy first"
            self.fail([call], partial(OutdatedMember, text))
        return call.is_over

    # -- answers

    def _on_stored(self, batch: _Batch, answer: Answer) -> None:
        batch.is_stored = True
        self.compaction.on_stored(answer)
        self._is_save_wanted |= "save" in answer and self._link.now >= self.save_at

    def _on_refusal(self, batch: _Batch, new_form: int | None, error: RequestFailed) -> None:
        if new_form is not None:
            del batch.forms[new_form]
        if error.code == "save_first":
            batch.needs_save = True
        elif batch is self._batch:
            self._refuse(batch, error)

    def _refuse(self, batch: _Batch, error: RequestFailed) -> None:
        """A refusal is final only if no earlier attempt can still count. Removals get a batch of their own."""
        if batch.forms:
            batch.is_withdrawn = True
            return
        spares_removals = error.code in ("quota", "no_space")
        refused = [call for call in batch.calls if not (spares_removals and self._shrinks(call))] or batch.calls
        self._batch = None
        for call in batch.calls:
            call.may_count = False
        self.fail(refused, partial(RequestFailed, error.code, f"nothing was written: {error.message}"))

    def _on_own(self, index: int, serial: int, results: list[Any]) -> None:
        if (batch := self._batch) is not None and serial == batch.serial:
            calls, self._batch = batch.forms[len(results)], None
            _set_index(calls, {"index": index})
            self._applied.append((index, calls, results))
            self._confirmed += _count_required(calls)

    # -- checkpoints

    @property
    def is_save_due(self) -> bool:
        """True from the node's request for a checkpoint until ``saved``."""
        return (
            self._is_save_wanted
            or self.compaction.saves > 0
            or (self._batch is not None and self._batch.needs_save)
        )

    @property
    def may_save_soon(self) -> bool:
        """Also true until the reply to a write, which follows its entry, and may ask for a checkpoint."""
        is_reply_due = self._writer.is_asking and (self._batch is None or bool(self._writes))
        return self.is_save_due or self.compaction.is_pending or is_reply_due

    def saved(self, error: RequestFailed | None) -> None:
        """An upload is over, perhaps with a failure. A batch that has waited for it is sent again."""
        self._is_save_wanted, batch = False, self._batch
        self.compaction.saved(error)
        if batch is not None and batch.needs_save:
            batch.needs_save, batch.has_saved = False, error is None
            if error is not None and error.code not in CONTENDED:
                self._refuse(batch, error)

    # -- interruptions

    def on_again(self) -> None:
        """The member follows again, perhaps another generation, so what reads were told no longer holds."""
        for call in self._reads.copy():
            call.index = None

    def on_load(self, plan: Answer, base: int) -> None:
        """The program has loaded a checkpoint, which may contain batches whose results it has not had."""
        self._generation = plan["generation_text"]
        batch, written, unknown = self._batch, plan["written"], self._take_applied()
        if batch is not None and batch.forms:
            is_in_it = written is not None and written[0] >= batch.serial and written[1] <= base
            if (is_in_it and batch.is_withdrawn) or (written is None and plan["forgotten"] > batch.seen):
                self.fail_sent(partial(NotConnected, _UNKNOWN_FATE.format(self._link.group.name)))
            elif is_in_it:
                self._batch, self._confirmed = (
                    None,
                    self._confirmed + _count_required(batch.forms[min(batch.forms)]),
                )
                unknown += batch.calls
        for call in unknown:
            call.finish(None, ResultLost(_RESULT_LOST))

    def fail_sent(self, error: Error) -> None:
        """Fail the writes that were sent. Each may have been applied, and none will be sent again."""
        batch, self._batch = self._batch, None
        self.compaction.cancel()
        self.fail([*self._take_applied(), *(batch.calls if batch else ())], error)

    def fail(self, calls: Iterable[Call], error: Error) -> None:
        """Fail these calls. Any thread may do so if the member has stopped."""
        for call in calls:
            if not call.is_over:
                failure = error()
                self.failure = failure if call.is_write and not call.is_optional else self.failure
                call.finish(None, failure)

    def _take_applied(self) -> list[Call]:
        applied, self._applied = self._applied, deque()
        return [call for _, calls, _ in applied for call in calls]


def _count_required(calls: list[Call]) -> int:
    return len(calls) - sum(map(_IS_OPTIONAL, calls))


def _set_index(calls: list[Call], answer: Answer) -> None:
    for call in calls:
        call.index = answer["index"]


# -- gathering -------------------------------------------------------------------------------------------------
# Lets the threads that write in a loop share one batch. Times are seconds.
#
# When a batch is answered, its callers need a moment to wake up and write again. If the next batch left
# immediately, they would just miss it. The callers would then form two groups that take turns, and each write would
# last two round trips. So the next batch waits for them, but only if they came back in time after the previous one.
# Callers that write at random times rarely do, so they are rarely delayed.

LONGEST_WAIT_S = 0.002


class Gathering:
    """The pause between two batches of one member. ``added`` is the number of all its writes so far."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._sent_at = self._until = 0.0
        self._expected = 0  # the value of ``added`` when the answered callers have written again
        self._are_back = self._waits = False

    def sent(self) -> None:
        """A batch has left."""
        self._sent_at = self._link.now

    def answered(self, callers: int, added: int) -> None:
        """So many waiting callers are about to get their results. The pause is at most half a round trip."""
        now = self._link.now
        self._until, self._expected = now + min((now - self._sent_at) / 2, LONGEST_WAIT_S), added + callers
        self._waits, self._are_back = self._are_back, False

    def observe(self, added: int) -> None:
        """Note whether the callers are back in time, even if the next batch has not waited for them."""
        if added >= self._expected and self._link.now <= self._until:
            self._are_back = True

    def is_over(self) -> bool:
        """True if the next batch may leave. If not, the member acts again when it may."""
        return self._are_back or not self._waits or self._link.reached(self._until)
