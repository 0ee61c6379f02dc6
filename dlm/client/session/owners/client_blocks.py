"""``with client:`` owns the handles that its code acquires outside any block of their own.

Its end is the end of a block around each of them, the newest first. So it raises what those would raise. It never
closes the client, because it cannot know who else uses it. A client closes when the program drops it.

A block lists records, and keeps no handle alive. It may last as long as the program, and the rules for dropped
handles must still apply in it. At its end, it makes a new handle for each lock that has none.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, cast
from weakref import ref

from dlm.client.session.any_handle import AnyHandle
from dlm.client.session.core.lock_record import OWN_ACTS, Record
from dlm.client.session.flows import Claims
from dlm.client.session.handle import LockHandle
from dlm.client.session.owners.surroundings import ENCLOSING, ClientBlock, running_generator, running_task
from dlm.client.session.session import Session
from dlm.errors import DLMError
from vsync.flows.flow import Flow


class ClientBlocks:
    """The open blocks of a connection, or of its clients for the lockspace ``space``."""

    def __init__(self, records: dict[ClientBlock, dict[int, Record]], space: str | None) -> None:
        self._records = records  #: ``Connection.block_records``, to which ``Session.register`` adds
        self._space = space
        self._key = object()  #: contexts refer to this, so that they keep no connection alive
        self._open: list[None] = []  #: an atomic count
        self._has_strays = False  #: a block has ended in another context, so its records are still listed

    def enter(self) -> None:
        """Begin a block."""
        stale = None if self._open else self._key  # blocks that have ended in another context still have their key
        self._open.append(None)
        outer = [block for block in ENCLOSING.get() if block.key not in (None, stale)]
        block = ClientBlock(self._key)
        self._records[block] = {}
        ENCLOSING.set((*outer, block))

    def leave(self, kind: type[LockHandle], error: BaseException | None) -> Flow[None]:
        """End a block that has raised ``error``. Return the flow that releases its handles of class ``kind``."""
        # A generator may end its block in another context. Then its locks are unknown, and stay.
        block, records = self._ending_block(), list[Record]()
        if block is not None:
            block.key = None
            listed = sorted(self._records.pop(block, {}).copy().items(), reverse=True)
            records = [record for _, record in listed if self._owns(block, record)]
        if self._open:  # else it began before a fork, in another event loop, or not at all
            self._open.pop()
        self._has_strays |= block is None
        if self._has_strays and not self._open:
            self._forget_strays()
        reason = "session_closed" if self._space is None else "space_closed"
        return release_all(handles_of(records, kind), reason, error)

    def _ending_block(self) -> ClientBlock | None:
        """Return the caller's innermost block. Those of interleaved generators are not nested."""
        blocks, generator = [each for each in ENCLOSING.get() if each.key is self._key], id(running_generator())
        own = [each for each in blocks if each.generator == generator] or blocks
        return own[-1] if own else None

    def _forget_strays(self) -> None:
        strays = [block for block in self._records.copy() if block.key is self._key]
        if not self._open:  # again, because another thread may have begun one of these blocks meanwhile
            self._has_strays = False
            for block in strays:
                self._records.pop(block, None)

    def _owns(self, block: ClientBlock, record: Record) -> bool:
        """A task inherits the blocks of its creator, and its own block may outlast them."""
        if not (record.ends_with_block() and self._space in (None, record.space)):
            return False
        return self._key not in [each.key for each in record.blocks[record.blocks.index(block) + 1 :]]


def handles_of(records: Sequence[Record], kind: type[LockHandle]) -> list[AnyHandle]:
    """Return what the program would release: a term or a multi-lock rather than its locks."""
    owned, handles = set(records), dict[int, AnyHandle]()
    for record in records:
        whole: AnyHandle | None = record.whole()
        if id(whole) in handles:
            continue
        if whole is not None and owned.issuperset([each for each in whole._records if not each.released]):
            handles[id(whole)] = whole
        elif (held := cast(LockHandle | None, record.handle()) or _new_handle(record, kind)) is not None:
            handles[id(held)] = held
    return list(handles.values())


def _new_handle(record: Record, kind: type[LockHandle]) -> LockHandle | None:
    """Return a handle in place of one that the program has dropped, unless that has released the lock."""
    session = cast(Session, record.session)
    if session.connection.dropped == "release":
        session.on_drop(record)  # the janitor may not have come yet
    if not record.ends_with_block():
        return None
    held = object.__new__(kind)
    held._record, record.handle = record, ref(held)
    record.lost = record.lost or record.noticed_loss or None  # the loss of a dropped lock is only logged
    session.cache.end(record.serial, dropped=True)
    record.entry = None
    if record.end_dropped_whole is not None:  # its value block names a leader
        record.invalidates = True
    return held


async def release_all(handles: Sequence[AnyHandle], reason: str, error: BaseException | None) -> None:
    """As in nested blocks, the first failure is the exception with which the others end."""
    failure: DLMError | None = None
    try:
        for held in handles:
            try:
                await _release(held, reason, failure or error)
            except DLMError as raised:
                failure = failure or raised
        if failure is not None:
            raise failure
    except BaseException:
        for held in handles:
            _note_end(held, reason)
            held._discard_value()
        Claims(handles)._abandon()
        raise
    finally:
        for record in [record for held in handles for record in held._records]:
            if record.end_dropped_whole is not None and record.whole() is None:
                record.end_dropped_whole()
        failure = None  # a cycle through the traceback would keep the client alive


async def _release(held: AnyHandle, reason: str, error: BaseException | None) -> None:
    if held.released:  # by another task, while an earlier release has waited
        return
    while (use := held._last_acquire()) is not None:
        use.leave(error)
    _note_end(held, reason)
    if _belongs_to_running_task(held._records[0]):
        held._discard_value()
    if held._loss_now() in OWN_ACTS and not held._is_doubted:  # the program has called ``close`` in the block
        held._abandon()
    else:
        await held._exit_with_client(error)


def _note_end(held: AnyHandle, reason: str) -> None:
    """A task that the block has started may still work under the lock. For that task, the release is a loss."""
    for record in held._records:
        if not record.released:
            record.taken_back = reason


def _belongs_to_running_task(record: Record) -> bool:
    """True if another task has acquired the lock, and has not finished. Then neither has its work."""
    task: Any = record.caller() if isinstance(record.caller, ref) else None
    return hasattr(task, "done") and task is not running_task() and not task.done()
