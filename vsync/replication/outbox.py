"""A member's own calls, until they are answered.

One batch of writes is under way at a time, and the next one collects meanwhile. A batch has a serial number, by
which the nodes drop a repetition, so it is simply sent again after any interruption, at any node. Its entry in the
log is the only answer that counts.

A repetition omits the calls that were given up. The form that is stored first counts. Its length identifies it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from vsync.errors import NotConnected, OutdatedMember, RequestFailed, ResultLost
from vsync.replication.applier import Applier, Failed
from vsync.replication.entries import only_removes
from vsync.replication.link import Answer, Asker, Link, describe

BATCH_BYTES = 256 << 10
BATCH_CALLS = 2000

_UNKNOWN_FATE = "this member was cut off during a write to {!r}; read the state to see whether it was applied"

Error = Callable[[], Exception]  #: Each call gets an exception of its own.


class Call:
    """A write, or without ``data`` a look at the state. ``done`` is called at most once."""

    __slots__ = ("after", "data", "done", "has_timeout", "is_over", "version")

    def __init__(
        self, data: bytes | None, done: Callable[[Any, Exception | None], None], version: int, has_timeout: bool
    ):
        self.data, self.done, self.version, self.has_timeout = data, done, version, has_timeout
        self.is_over = False  #: It is answered, or nobody waits for it. Any thread may set it.
        self.after: Call | None = None  #: A read waits for this write, which was submitted before it.

    def give_up(self) -> None:
        """Withdraw it. The caller's thread frees the memory, because the member's may be blocked."""
        self.is_over = True
        self.data = self.data and b""

    def finish(self, result: Any, error: Exception | None) -> None:
        """Answer it, unless it is over."""
        if not self.is_over:
            self.give_up()
            self.done(result, error)


@dataclass(slots=True)
class _Batch:
    serial: int
    seen: int  #: The log had none of it up to this entry.
    writes: list[tuple[Call, bytes]]
    forms: dict[int, list[Call]] = field(default_factory=dict)  #: by length: those that may have been ordered
    is_stored: bool = False
    needs_save: bool = False
    has_saved: bool = False
    is_withdrawn: bool = False  #: Only its empty form is sent, to learn whether an earlier one counts.


class Outbox:
    """Any thread may call ``add``. All else is for the member, unless it says otherwise."""

    def __init__(self, link: Link, is_dictionary: bool) -> None:
        self.applier: Applier
        self.is_save_due = False  #: The node has asked for a checkpoint. The member resets it.
        self.has_lost_writes = False  #: One has ended without being confirmed.
        self.failure: Exception | None = None  #: of the last such write
        self._link, self._is_dictionary = link, is_dictionary
        self._writer, self._reader = Asker(link), Asker(link)
        self._writes: deque[Call] = deque()
        self._reads: deque[Call] = deque()
        self._last_submitted: Call | None = None
        self._batch: _Batch | None = None
        self._serial = self._wanted = 0
        self._applied: deque[tuple[int, list[Call], list[Any]]] = deque()  # they wait for a verdict
        self._asked: list[Call] = []
        self._answered: list[tuple[int, Call]] = []  # reads, each with the entry that it must see

    def add(self, call: Call, is_submitted: bool = False) -> None:
        """Take a call. ``is_submitted``: its caller does not wait, and may read next."""
        if call.data is None:
            call.after = self._last_submitted
            self._reads.append(call)
            return
        self._writes.append(call)
        if is_submitted:
            self._last_submitted = call

    @property
    def has_submitted_writes(self) -> bool:
        """True if a read would have to wait for one. Any thread may ask."""
        return self._last_submitted is not None and not self._last_submitted.is_over

    def calls(self) -> list[Call]:
        """Return those that somebody waits for. Any thread may call it."""
        batch = self._batch
        sent = [call for call, _ in batch.writes] if batch else []
        applied = (call for _, calls, _ in self._applied.copy() for call in calls)
        reads = [*self._asked, *(call for _, call in self._answered), *self._reads.copy()]
        return [call for call in (*applied, *sent, *self._writes.copy(), *reads) if not call.is_over]

    # -- sending

    def act(self, may_write: bool) -> None:
        """While the member follows the log: answer what can be answered, and send what is waiting."""
        while self._applied and self.applier.is_settled(self._applied[0][0]):
            _, calls, results = self._applied.popleft()
            for call, result in zip(calls, results, strict=True):
                call.finish(*((None, result.error) if type(result) is Failed else (result, None)))
        if may_write and (self._batch or self._writes):
            self._write()
        if self._answered:
            self._answered = [each for each in self._answered if not self._finish_read(*each)]
        if (self._reads or self._asked) and self._reader.is_free():
            self._asked = [call for call in (*self._asked, *_take_all(self._reads)) if not call.is_over]
            self._reader.ask("sync", {}, self._on_synced)

    def _on_synced(self, answer: Answer) -> None:
        self._answered += [(answer["index"], call) for call in self._asked]
        self._asked = []

    def _finish_read(self, index: int, call: Call) -> bool:
        if (call.after is None or call.after.is_over) and self.applier.is_settled(index):
            call.finish(None, None)
        return call.is_over

    def _write(self) -> None:
        batch = self._batch
        if (batch is not None and (batch.is_stored or batch.needs_save)) or not self._writer.is_free():
            return
        if batch is None:
            self._serial += 1
            batch = self._batch = _Batch(self._serial, self.applier.index, self._take())
        writes = [] if batch.is_withdrawn else [each for each in batch.writes if not each[0].is_over]
        if not writes and not batch.forms:
            self._end_batch(batch, ())
            self._link.act_soon()
            return
        is_new = len(writes) not in batch.forms
        batch.forms[len(writes)], batch.seen = [call for call, _ in writes], self.applier.index
        data = [data for _, data in writes]
        args = {
            "serial": batch.serial, "seen": batch.seen, "writes": data, "saved": batch.has_saved,
            "version": max((call.version for call, _ in writes), default=0),
            "shrinks": self._is_dictionary and all(map(only_removes, data)),
        }  # fmt: skip
        on_refusal = partial(self._on_refusal, batch, len(writes) if is_new else -1)
        self._writer.ask("write", args, partial(self._on_stored, batch), on_refusal)

    def _take(self) -> list[tuple[Call, bytes]]:
        taken: list[tuple[Call, bytes]] = []
        waiting, size = self._writes, 0
        while waiting and len(taken) < BATCH_CALLS:
            size += len(waiting[0].data or b"")
            if taken and size > BATCH_BYTES:
                break
            call = waiting.popleft()
            data = call.data or b""  # before the check, because a caller that gives up releases it
            if call.version and (error := self._version_error(call.version)):
                self.fail([call], error)
            if call.is_over:
                self.has_lost_writes = True
            else:
                taken.append((call, data))
        return taken

    def _version_error(self, version: int) -> Error | None:
        """An older member that is going to be refused does not hold up writes that the state already requires."""
        older = [peer.process for peer in self._link.peers.values() if peer.version < version]
        if not older or version <= self.applier.version:
            return None
        text = f"the write needs version {version}, which is not running at {describe(older)}"
        return partial(
            OutdatedMember, f"nothing was written to {self._link.group.name!r}: {text}. Finish the deploy first"
        )

    # -- answers

    def _on_stored(self, batch: _Batch, answer: Answer) -> None:
        batch.is_stored = True
        self.is_save_due |= bool(answer.get("save"))

    def _on_refusal(self, batch: _Batch, new_form: int, error: RequestFailed) -> None:
        """The node has not sent it. But the refusal is final only if no earlier attempt can still count."""
        batch.forms.pop(new_form, None)
        if batch is not self._batch:
            return
        if error.code == "save_first":
            batch.needs_save = self.is_save_due = True
        else:
            self._refuse(batch, error)

    def _refuse(self, batch: _Batch, error: RequestFailed) -> None:
        if batch.forms:
            batch.is_withdrawn = True
            return
        removing = {call for call, data in batch.writes if self._is_dictionary and only_removes(data)}
        spared = removing if error.code == "quota" and len(removing) < len(batch.writes) else ()
        refusal = partial(RequestFailed, error.code, f"nothing was written: {error.message}")
        self.fail([call for call, _ in batch.writes if call not in spared], refusal)
        self._end_batch(batch, ())

    @property
    def needs_save(self) -> bool:
        """True if a batch waits for a checkpoint."""
        return self._batch is not None and self._batch.needs_save

    def saved(self, error: RequestFailed | None) -> None:
        """A checkpoint has ended, perhaps with a failure. A batch that has waited for it is sent again."""
        if (batch := self._batch) is not None and batch.needs_save:
            batch.needs_save, batch.has_saved = False, error is None
            if error is not None and error.code not in ("busy", "overtaken"):
                self._refuse(batch, error)

    def on_own(self, index: int, serial: int, results: list[Any]) -> None:
        """A batch of this member has been applied."""
        if (batch := self._batch) is not None and serial == batch.serial:
            self._applied.append((index, batch.forms[len(results)], results))
            self._end_batch(batch, set(batch.forms[len(results)]))

    def _end_batch(self, batch: _Batch, counted: Container[Call]) -> None:
        others = [call for call, _ in batch.writes if call not in counted]
        self.has_lost_writes |= any(call.is_over for call in others)
        self._writes.extendleft(call for call in reversed(others) if not call.is_over)
        self._batch = None

    # -- interruptions

    def on_again(self) -> None:
        """The member follows anew, perhaps another generation, so what reads were told no longer holds."""
        self._asked, self._answered = [*self._asked, *(call for _, call in self._answered)], []

    def on_load(self, plan: Answer, base: int) -> None:
        """The program has loaded a checkpoint, which may contain batches whose results it has not had."""
        name, batch, written = self._link.group.name, self._batch, plan["written"]
        unknown = [call for _, calls, _ in _take_all(self._applied) for call in calls]
        if batch is not None and batch.forms:
            is_in_it = written is not None and written[0] >= batch.serial and written[1] <= base
            if (is_in_it and batch.is_withdrawn) or (written is None and plan["forgotten"] > batch.seen):
                self.fail_sent(
                    partial(
                        NotConnected,
                        _UNKNOWN_FATE.format(name),
                    )
                )
            elif is_in_it:
                unknown += [call for call, _ in batch.writes]
                self.has_lost_writes |= len(batch.forms) > 1
                self._batch = None
        for call in unknown:
            call.finish(
                None,
                ResultLost(
                    "the write was applied while this member was behind, and apply may have raised; check the state"
                ),
            )

    def fail_sent(self, error: Error) -> None:
        """End the writes that were sent. Each may have been applied, and none will be sent again."""
        batch, self._batch = self._batch, None
        applied = [call for _, calls, _ in _take_all(self._applied) for call in calls]
        self.has_lost_writes |= batch is not None
        self.fail([*applied, *(call for call, _ in (batch.writes if batch else ()))], error)

    def fail(self, calls: Iterable[Call], error: Error) -> None:
        """End these calls. Any thread may do so if the member has stopped."""
        for call in calls:
            if not call.is_over:
                failure = error()
                if call.data is not None:
                    self.has_lost_writes, self.failure = True, failure
                call.finish(None, failure)

    @property
    def has_unconfirmed_writes(self) -> bool:
        """True unless all writes so far are confirmed."""
        return self.has_lost_writes or bool(self._writes or self._batch or self._applied)

    def drop_given_up(self) -> None:
        """Remove the calls that nobody waits for, so that they do not pile up while none can be sent.

        The queues are searched only when they have doubled, which takes constant time for each call. Other threads
        may append to them meanwhile, so the remaining calls stay in place.
        """
        self._wanted = min(self._wanted, size := len(self._writes) + len(self._reads))
        if size > 2 * self._wanted:
            for queue in self._writes, self._reads:
                for index in reversed([index for index, call in enumerate(queue.copy()) if call.is_over]):
                    self.has_lost_writes |= queue is self._writes
                    del queue[index]
            self._wanted = len(self._writes) + len(self._reads)


def _take_all(queue: deque[Any]) -> list[Any]:
    return [queue.popleft() for _ in range(len(queue))]
