"""The conversion of a lock handle to another mode. That of a kept lock continues in its next session (M10)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any
from weakref import ref

from dlm.client.session import refusals
from dlm.client.session.core.kept import Kept, Place
from dlm.client.session.core.lock_record import WRITERS, Record
from dlm.errors import DLMError, InvalidRequest, LockBusy, NotConnected
from dlm.protocol import arguments
from dlm.protocol.modes import ALTERNATIVES, is_down
from dlm.types.locks import Flag, Mode, Outcome
from dlm.types.names import name_text
from vsync.errors import RequestFailed
from vsync.flows.deadline import Deadline
from vsync.flows.dialer import STOPPING
from vsync.ipc.reply import Reply

if TYPE_CHECKING:
    from dlm.client.session.handle import LockHandle


async def convert(
    held: LockHandle, deadline: Deadline, new: Mode, value: bytes | str | None, invalidate: bool, flags: Flag
) -> None:
    """Do what ``LockHandle._convert`` describes."""
    record, session = held._record, held._session
    session.check_process()
    session.driver.usable()
    refusals.check_friendly(flags)
    if session.keeper.releasing and deadline.timeout != 0 and _may_wait(record.mode, new):
        await _wait_for_releases(held, deadline)
        session = held._session
    record.require_unreleased("E8")
    if record.hold_until:
        if flags & Flag.PERSISTENT:
            raise InvalidRequest(f"lock {name_text(record.name)!r} has max_hold, so it cannot become persistent")
        record.loss_now()  # an expired lock must not write the value block
    held._raise_if_lost()
    args = {"h": record.serial, "mode": int(new), "blocking": record.tells, **flags._args()}
    args["noqueue"] = deadline.timeout == 0 or bool(flags & Flag.NOQUEUE)
    if flags & Flag.PERSISTENT:
        record.outlive_blocks()
    if flags & Flag.PERSISTENT and not record.keep and not record.converting:
        # Check first, because an invalid conversion must leave the lock kept.
        _checked_write(record.mode, new, value is not None or invalidate)
        with refusals.refusing(record.name):
            arguments.check_convert(args, record.mode, new, arguments.flags(args))
        if value is not None:
            record.set_value(value)
        await session.keeper.make_ordinary(record, deadline)
    conversion, old = Conversion(record, new), record.mode
    unkept_nl = old is Mode.NL and not record.kept_until()  # a node that stops refuses its conversion
    try:
        conversion.begin()
        args |= _block_for(record, new, value, invalidate)
        if (entry := record.entry) is not None:
            session.cache.drop(entry, record.user)
        record.require_unreleased("E8")  # another thread may have given the cached lock to its next use
        record.mode = certain_mode(record.mode, new, flags)
        conversion.send(record, args, deadline)
        await session.outcome(conversion, record.name, deadline)
    except BaseException as failure:
        conversion._abandon()
        if isinstance(failure, DLMError):
            held._raise_if_lost()
        if not (unkept_nl and isinstance(failure, NotConnected) and await _keep_for_restart(held, deadline)):
            raise
        await held._convert(new, deadline.rest(), flags=flags)  # that of a kept lock outlasts the restart
    if record.doubt:
        record.ignored_since = 0
        if _may_wait(old, new):  # only work that continues needs a stronger mode
            held._told(record.loss_now())
    held._raise_if_lost()


def _may_wait(old: Mode, new: Mode) -> bool:
    return not (new is old or is_down(old, new))


async def _wait_for_releases(held: LockHandle, deadline: Deadline) -> None:
    """Wait until the conversion cannot overtake a release that has to move (M29), or has a failure to report."""
    keeper = held._session.keeper

    def is_over() -> bool:
        return bool(keeper.has_moved_releases() or held.released or held._loss_now())

    if not is_over():
        await held._poll_until(is_over, deadline.rest())


async def _keep_for_restart(held: LockHandle, deadline: Deadline) -> bool:
    """Keep an ordinary lock now if its node is stopping, ahead of the keeper. Return True if it is kept."""
    session = held._session
    if session.root.phase != STOPPING or not session.connection.moves:
        return False
    await held._keep_now(deadline)
    return bool(held._kept_until())


def _block_for(record: Record, new: Mode, value: bytes | str | None, invalidate: bool) -> dict[str, Any]:
    """Return the arguments that read the value block, or write it if the lock goes down from PW or EX."""
    writes = _checked_write(record.mode, new, value is not None or invalidate)
    if invalidate or (writes and value is None and record.invalidates):  # an inner block has failed
        record.value_dirty = record.value_valid = record.invalidates = False
        return {"ivvalblk": True}
    if value is not None:
        record.set_value(value)
    if writes:
        return {"valblk": record.value_dirty, "value": record.value if record.value_dirty else None}
    return {"valblk": True, "value": None}


class Conversion(Reply):
    """One conversion. Its reply changes the handle, even if the caller does not wait any longer."""

    running = True
    withdrawing = False  #: a cancel may be about to be sent, which would hit the next conversion
    _sending = _sent = _abandoned = _demoted = False
    _cut_off: Exception | None = None  #: its session has ended under a kept lock, so its outcome is not known yet
    _refused_in: Place | None = None  #: a place whose node stops, or whose channel has ended
    _channel_ended = False  #: the reader may not have told the session yet
    _moves = 0  #: of the kept lock, when this was sent
    _meets_resume = False  #: a RESUME was in flight then, so the node refuses the conversion as busy

    def __init__(self, record: Record, new: Mode) -> None:
        super().__init__()
        self._reference, self._new = ref(record), new
        self._old = record.mode  # the keeper may read it before ``begin`` has ended
        self._session, self._serial = record.session, record.serial

    def _record(self) -> Record | None:
        record = self._reference()
        return None if record is None or record.is_dropped else record

    def begin(self) -> None:
        """Become the conversion of the handle. Raises ``LockBusy`` if it has one."""
        record = self._reference()
        assert record is not None
        if not record.claim_conversion(self):
            raise LockBusy(f"lock {name_text(record.name)!r} is being converted", name=record.name)
        self._old = record.mode

    def send(self, record: Record, args: Mapping[str, Any], deadline: Deadline) -> None:
        """Send it in the current session of the handle."""
        self._args, self._deadline = args, deadline
        kept = record.kept
        self._moves = kept.moves if kept is not None else 0
        self._meets_resume = bool(self._moves and kept is not None and kept.asking)
        self._session, self._sending = record.session, True
        self._session.request("convert", {**args, **deadline.args()}, self)
        self._sent = True

    def settle(self, result: Any, error: Exception | None) -> None:
        record = self._record()
        self._channel_ended = error is not None and not isinstance(error, RequestFailed)
        if self._meets_resume and getattr(error, "code", "") == "busy":
            error = NotConnected("the kept lock was being resumed in a new session")
        kept = record.kept if record is not None else None
        if record is not None and kept is not None and error is not None and self._goes_on(kept, error):
            self._cut_off = error
            kept.keeper.attend(kept)
            if kept.lost or kept.unlock is not None:  # the keeper may have forgotten the lock already
                self.follow(record, kept)
        else:
            self._finish(result, error)

    def _goes_on(self, kept: Kept, error: Exception) -> bool:
        """True if an error says only that the session has the lock no longer. The table may have the new mode."""
        kept.check()
        stops = getattr(error, "code", "") == "lost" and self._session.root.phase == STOPPING
        place = kept.place  # once, because the reader of the next session may replace it
        here = place.session.root is self._session.root
        self._refused_in = place if here and (stops or self._channel_ended) else None
        moved = kept.place.over or kept.moves != self._moves or not isinstance(error, RequestFailed)
        return bool(kept.has_ticket and (stops or moved))

    def follow(self, record: Record, kept: Kept) -> None:
        """Continue if this was cut off and the lock has been resumed. The reply to RESUME has the table's mode."""
        error, old, new = self._cut_off, self._old, self._new
        ended = kept.lost or kept.unlock is not None
        if error is None:
            return
        if not ended and self._awaits_resume(kept):
            if not self.settled and kept.awaits_verdict():  # the caller must stop its work; the conversion goes on
                Reply.settle(self, None, error)
            return
        if not (ended or self._abandoned) and _may_wait(old, new) and not kept.keeper.has_moved_releases():
            kept.keeper.changed[kept] = None  # M29. The keeper polls for as long as a release is unfinished
            return
        self._cut_off = None
        if ended:
            self._old = record.mode  # the one that is certain
            self._finish(None, error)
            return
        mode = Mode(kept.resumed["mode"]) if kept.moves != self._moves else old
        was_demoted = mode is Mode.NL and mode not in (old, new)  # it gave up its mode while it waited
        may_wait, is_granted = _may_wait(old, new), mode is not old and not was_demoted
        # Only the lost reply knew whether the lock was demoted before its grant, so the program must assume that.
        if was_demoted or (is_granted and may_wait and self._args.get("convdeadlk")):
            self._demoted = True
            record.value_dirty = False  # others may write before this lock can again
        if was_demoted:
            self._old = mode
        if is_granted and self._args.get("value") is not None and not self._abandoned:
            # RESUME does not wait until a pinned value is stored, but a conversion to the same mode does.
            self._old, value = mode, self._args["value"] if mode in WRITERS else None
            self.send(record, {**self._args, "value": value}, self._deadline)
        elif is_granted:
            self._finish(kept.resumed, None)
        elif self._abandoned and may_wait:
            self._finish(None, error)
        else:
            self.send(record, self._args, self._deadline)

    def _awaits_resume(self, kept: Kept) -> bool:
        return bool(kept.place.over or kept.asking or kept.place is self._refused_in)

    def _finish(self, result: Any, error: Exception | None) -> None:
        record, old = self._record(), self._old
        if record is not None and record.conversion is self:
            said = result if error is None else getattr(error, "more", {})
            demoted = said.get("flags", 0) & Outcome.DEMOTED
            mode = Mode(result.get("mode", self._new)) if error is None else Mode.NL if demoted else old
            written = error is None and old in WRITERS and self._new <= old
            others_may_write = demoted or mode not in WRITERS
            if others_may_write and not written:
                record.value_dirty = False  # others may write before this lock can again
            if error is None:
                record.take(result, written, self._demoted)
            record.mode = mode
        self.running = False
        super().settle(result, error)

    def _abandon(self) -> None:
        """Withdraw it. If it may not have been sent, the handle keeps the mode that is certain either way."""
        try:
            self.withdrawing = self._abandoned = True
            if self._sending and self.running:
                self._session.post("cancel", {"h": self._serial})
        finally:
            self.withdrawing = False
            if not self._sent:
                self.running = False


def _checked_write(old: Mode, new: Mode, wants_to_write: bool) -> bool:
    """Return True if this conversion writes the value block. Raises ``InvalidRequest`` if it should, but cannot."""
    writes = old in WRITERS and new <= old
    if wants_to_write and not writes:
        raise InvalidRequest(f"converting {old.name} to {new.name} does not write the value block", rule="L2")
    return writes


def both(a: Mode, b: Mode) -> Mode:
    """Return the strongest mode that both include. The modes form a chain, except for CW and PR."""
    if {a, b} == {Mode.CW, Mode.PR}:
        return Mode.CR
    return min(a, b)


def certain_mode(old: Mode, new: Mode, flags: Flag) -> Mode:
    """Return the strongest mode that every possible result of a conversion includes."""
    mode = Mode.NL if flags & Flag.CONVDEADLK else both(old, new)
    for flag, alternative in ALTERNATIVES:
        if flags & flag:
            mode = both(mode, Mode(alternative))
    return mode
