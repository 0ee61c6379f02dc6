"""The conversion of a lock handle to another mode. That of a kept lock continues in its next session (M10)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any
from weakref import ref

from dlm.errors import InvalidRequest, LockBusy, NotConnected
from dlm.modes import ALTERNATIVES, is_down
from dlm.session.deadline import Deadline
from dlm.session.keeping.kept import STOPPING
from dlm.types.locks import Flag, Mode, Outcome
from dlm.types.names import name_text
from vsync.errors import RequestFailed
from vsync.ipc.reply import Reply

if TYPE_CHECKING:
    from dlm.session.handle import LockHandle
    from dlm.session.keeping.kept import Kept, Place

__all__ = ["WRITERS", "Conversion", "both", "certain_mode", "checked_write"]

WRITERS = (Mode.PW, Mode.EX)  #: the modes that may write the value block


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

    def __init__(self, held: LockHandle, new: Mode) -> None:
        super().__init__()
        self._held, self._new = ref(held), new
        self._old = held.mode  # the keeper may read it before ``begin`` has ended
        self._session, self._serial = held._session, held.serial

    def begin(self) -> None:
        """Become the conversion of the handle. Raises ``LockBusy`` if it has one."""
        held = self._held()
        assert held is not None
        if not held._claim_conversion(self):
            raise LockBusy(f"lock {name_text(held.name)!r} is being converted", name=held.name)
        self._old = held.mode

    def send(self, held: LockHandle, args: Mapping[str, Any], deadline: Deadline) -> None:
        """Send it in the current session of the handle."""
        self._args, self._deadline = args, deadline
        kept = held._kept
        self._moves = kept.moves if kept is not None else 0
        self._meets_resume = bool(self._moves and kept is not None and kept.asking)
        self._session, self._sending = held._session, True
        self._session.request("convert", {**args, **deadline.args()}, self)
        self._sent = True

    def settle(self, result: Any, error: Exception | None) -> None:
        held = self._held()
        self._channel_ended = error is not None and not isinstance(error, RequestFailed)
        if self._meets_resume and getattr(error, "code", "") == "busy":
            error = NotConnected("the kept lock was being resumed in a new session")
        kept = held._kept if held is not None else None
        if held is not None and kept is not None and error is not None and self._goes_on(kept, error):
            self._cut_off = error
            kept.keeper.attend(kept)
            if kept.lost or kept.unlock is not None:  # the keeper may have forgotten the lock already
                self.follow(held, kept)
        else:
            self._finish(result, error)

    def _goes_on(self, kept: Kept, error: Exception) -> bool:
        """True if an error says only that the session has the lock no longer. The table may have the new mode."""
        kept.refresh_validity()
        stops = getattr(error, "code", "") == "lost" and self._session.root.phase == STOPPING
        place = kept.place  # once, because the reader of the next session may replace it
        here = place.session.root is self._session.root
        self._refused_in = place if here and (stops or self._channel_ended) else None
        moved = kept.place.over or kept.moves != self._moves or not isinstance(error, RequestFailed)
        return bool(kept.has_ticket and (stops or moved))

    def follow(self, held: LockHandle, kept: Kept) -> None:
        """Continue if this was cut off and the lock has been resumed. The reply to RESUME has the table's mode."""
        error, old, new = self._cut_off, self._old, self._new
        ended = kept.lost or kept.unlock is not None
        if error is None:
            return
        if not ended and self._awaits_resume(kept):
            if not self.settled and kept.awaits_verdict():  # the caller must stop its work; the conversion goes on
                Reply.settle(self, None, error)
            return
        self._cut_off = None
        if ended:
            self._old = held.mode  # the one that is certain
            self._finish(None, error)
            return
        mode = Mode(kept.resumed["mode"]) if kept.moves != self._moves else old
        was_demoted = mode is Mode.NL and mode not in (old, new)  # it gave up its mode while it waited
        may_wait, is_granted = not (new is old or is_down(old, new)), mode is not old and not was_demoted
        # Only the lost reply knew whether the lock was demoted before its grant, so the program must assume that.
        if was_demoted or (is_granted and may_wait and self._args.get("convdeadlk")):
            self._demoted = True
            held._discard_value()
        if was_demoted:
            self._old = mode
        if is_granted:
            self._finish(kept.resumed, None)
        elif self._abandoned and may_wait:
            self._finish(None, error)
        else:
            self.send(held, self._args, self._deadline)

    def _awaits_resume(self, kept: Kept) -> bool:
        return bool(kept.place.over or kept.asking or kept.place is self._refused_in)

    def _finish(self, result: Any, error: Exception | None) -> None:
        held, old = self._held(), self._old
        if held is not None and held._conversion is self:
            said = result if error is None else getattr(error, "more", {})
            demoted = said.get("flags", 0) & Outcome.DEMOTED
            mode = Mode(result.get("mode", self._new)) if error is None else Mode.NL if demoted else old
            written = error is None and old in WRITERS and self._new <= old
            others_may_write = demoted or mode not in WRITERS
            if others_may_write and not written:
                held._discard_value()
            if error is None:
                held._take(result, written, self._demoted)
            held._end_conversion(mode)
        self.running = False
        super().settle(result, error)

    def abandon(self) -> None:
        """Withdraw it. If it may not have been sent, the handle keeps the mode that is certain either way."""
        try:
            self.withdrawing = self._abandoned = True
            if self._sending and self.running:
                self._session.post("cancel", {"h": self._serial})
        finally:
            self.withdrawing = False
            if not self._sent:
                self.running = False


def checked_write(old: Mode, new: Mode, wants_to_write: bool) -> bool:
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
