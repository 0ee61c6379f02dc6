"""The lock handles of a multi-lock, and its request."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping, Sequence
from typing import overload
from weakref import ref

from dlm.client.session.any_handle import AnyHandle
from dlm.client.session.core.lock_record import Released, Unlock
from dlm.client.session.core.states import ENDED, REQUESTED
from dlm.client.session.flows import Claims
from dlm.client.session.handle import H
from dlm.client.session.requests import request_args
from dlm.client.session.session import Session
from dlm.errors import InvalidRequest, NotHeld
from dlm.protocol.arguments import split_by_size
from dlm.types.locks import Mode
from dlm.types.names import MAX_TOGETHER, name_bytes, name_text
from vsync.flows.deadline import Deadline

Name = str | bytes
NameAndMode = Name | tuple[Name, Mode | str]


class LockHandles(AnyHandle, Sequence[H]):
    """The locks of one request, in the order of their names. Each is a handle of its own.

    ``held["acct/1"]`` is the one with that name.
    """

    def __init__(self, session: Session, kind: type[H], names: Mapping[bytes, Mode]) -> None:
        # The node expects numbers in a row, in the order of the sorted names. ``list`` takes them in one step.
        numbers = dict(zip(sorted(names), list(itertools.islice(session.serials, len(names))), strict=True))
        self._session = session
        self._by_name = {name: kind(session, name, mode, numbers[name]) for name, mode in names.items()}
        self._handles = tuple(self._by_name.values())
        for part in self._handles:
            if part._record.blocks:
                part._record.whole = ref(self)

    async def _request(self, claims: Claims, deadline: Deadline, no_quorum: str, xid: int | None) -> None:
        """Request all locks, and wait until they are granted."""
        session, (first, *others) = self._session, sorted(self._parts, key=lambda part: part._serial)
        records, requested_at = [part._record for part in (first, *others)], session.clock_us()
        claims.append(self)
        args = request_args(session, deadline, no_quorum, session.identity(xid, claims, records))
        args |= {"h": first._serial, "locks": [(record.name, int(record.mode)) for record in records]}
        if records[0].keep is not None and session.seed:
            args["no_auto_keep"] = True
        if limit := records[0].limit:
            args["max_hold_us"] = limit.us
        for record in records:
            record.life = REQUESTED
        reply = session.request_locks("lock_all", args, records, deadline, True)
        result = await session.outcome(reply, text_of(self._by_name), deadline)
        rows = {row["h"]: row for row in result["locks"]}
        is_withheld = not claims.in_block and bool(records[0].blocks)  # as in ``LockRequest.granted``
        holder = (args["xid"], args["owner"]) if claims.in_block or is_withheld else None
        for record in records:
            record.mark_granted(rows[record.serial])
            record.holder, record.relied_on = holder, True
        if limit:
            await first._start_hold_limit(records, requested_at, deadline)
        await session.wait_until_awake(deadline)
        if first._generation > session.root.generation:
            await first._wait_for_lease(deadline)
            await session.watch.catch_up(session, first._generation)
        for part in (first, *others):
            if part._loss_now():
                await part._wait_for_lease(deadline)
        if records[0].keep:
            await first._keep_now(deadline, *others)
        for record in records if is_withheld else ():
            record.pass_to(None)

    @property
    def _parts(self) -> Sequence[H]:
        return self._handles

    # -- a sequence

    @overload
    def __getitem__(self, which: int | str | bytes) -> H: ...

    @overload
    def __getitem__(self, which: slice) -> Sequence[H]: ...

    def __getitem__(self, which: int | str | bytes | slice) -> H | Sequence[H]:
        if isinstance(which, str | bytes):
            return self._by_name[name_bytes(which)]
        return self._parts[which]

    def __len__(self) -> int:
        return len(self._parts)

    @property
    def names(self) -> tuple[bytes, ...]:
        """The names of the locks as bytes, in the order of the request."""
        return tuple(part.name for part in self._parts)

    @property
    def fences(self) -> tuple[int, ...]:
        """The fencing tokens of the locks, in the same order as ``names``. See :attr:`dlm.Held.fence`."""
        return tuple(part.fence for part in self._parts)

    # -- releasing them

    def _release(self, wait: bool, invalidate: bool) -> Released:
        self._session.check_process()
        if self.released:
            raise NotHeld(f"locks {name_text(text_of(self.names))!r} have been released")
        if self._session.keeper.locks:
            self._end_at_suspension()
        return self._loss_error(is_final=True), self._unlock(wait, invalidate)

    def _abandon(self) -> None:
        self._unlock(False, False)

    def _unlock(self, wait: bool, invalidate: bool) -> list[Unlock]:
        """End all handles, then their locks. Usually that is one request; long value blocks may need more."""
        session, unlocks = self._session, list[Unlock]()
        ended = [(record, record.begin_release(invalidate)) for record in self._records if record.is_at_node]
        if ended and session.window.withdraw(min(record.serial for record, _ in ended)):
            ended = []
        apart = {each: None for each, _ in ended if each.kept is not None or each.session.root is not session.root}
        rows = [row for record, row in ended if record not in apart]
        for record in apart:  # each may be in another session
            unlocks += record.unlock(wait)
        for portion in list(split_by_size(rows, lambda row: len(row.get("value") or b""))):
            if wait:
                unlocks += session.send_unlock("unlock_all", {"locks": portion})
            else:
                session.post("unlock_all", {"locks": portion})
        for record in self._records:
            record.life = ENDED
            record.unlock(False)
        return unlocks

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {', '.join(map(repr, self._parts))}>"


def merged(names: Sequence[NameAndMode], default: Mode | str) -> dict[bytes, Mode]:
    """Return the names in their order, each once, with its mode. Raises ``InvalidRequest`` for none or too many."""
    found: dict[bytes, Mode] = {}
    default = Mode.of(default)
    for each in names:
        given, wanted = each if isinstance(each, tuple) else (each, default)
        if not isinstance(wanted, Mode | str):  # as in ("account", 1)
            raise TypeError(f"the second item of {each!r} is the mode: put it into the name, or pass a dlm.Mode")
        name, mode = name_bytes(given), Mode.of(wanted)
        found[name] = _including(found[name], mode) if name in found else mode
        if len(found) > MAX_TOGETHER:  # in the loop, because the rest may be millions
            raise InvalidRequest(f"at most {MAX_TOGETHER} names can be locked together, not {len(names)}")
    if not found:
        raise InvalidRequest("at least one lock name is required")
    return found


def _including(a: Mode, b: Mode) -> Mode:
    """Return the weakest mode that includes both. The modes form a chain, except for CW and PR."""
    if {a, b} == {Mode.CW, Mode.PR}:
        return Mode.PW
    return max(a, b)


def text_of(names: Iterable[bytes]) -> bytes:
    """Return the name of a multi-lock for messages: all its names."""
    return b" + ".join(sorted(names))
