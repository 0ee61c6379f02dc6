"""A guarded block of a replicated dictionary, for threads and for asyncio.

**Once a holder has entered its block, no guarded write of an earlier holder of that lock is applied.** The
dictionary does the refusing (``vsync.replicas.claims``). This side must keep three rules:

1. The lock is checked *after* the claim is confirmed. A holder that is valid then has no successor yet, so the
   claim of any successor is ordered later, and replaces this one.
2. Only a lock that is valid after a refusal may replace the larger token, for the same reason.
3. The writes count only in the generation of the state in which the block was entered. A recovery or an import can
   bring back a claim that a successor had replaced.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from dlm.client.session.any_handle import POLL_S, AnyHandle
from dlm.client.session.core.states import SUSPENDED
from dlm.errors import InvalidRequest, LockLost, NotHeld
from dlm.types.locks import Mode
from dlm.types.names import name_text
from vsync.errors import OutdatedMember, ResultLost
from vsync.flows.deadline import TRY_PATIENCE_S
from vsync.ipc.reply import Signal
from vsync.replicas import writes
from vsync.replicas.base import result_of
from vsync.replicas.base_dictionary import DictFlows
from vsync.replicas.claims import Claim, Lock

UNCLAIMED = "unclaimed"  #: the reason of a refusal while the handle knows of no loss


class Guard(DictFlows):
    """Call ``_enter`` once, and ``_end`` if that has returned. ``dictionary`` stays open while this exists."""

    _most_bytes = DictFlows._most_bytes - writes.GUARD_BYTES

    def __init__(self, dictionary: DictFlows, held: AnyHandle, timeout: float | None) -> None:
        if not isinstance(held, AnyHandle):
            raise TypeError(
                f"guarded() takes the handle of a lock, as in `with locks.lock(name) as held`, not "
                f"{type(held).__name__}"
            )
        self._dictionary, self._replica, self._entries = dictionary, dictionary._replica, dictionary._entries
        self._held, self._timeout = held, timeout
        self._block = b""
        self._generation = ""  # only inside the block

    async def _enter(self) -> None:
        if self._block:
            raise RuntimeError("a guarded block can be entered only once; call guarded() again")
        rest = self._countdown(self._timeout)
        self._check_handle()
        self._block = self._replica._driver.runtime.new_name()
        try:
            refusals: dict[Lock, int] = {}
            while True:
                refusals |= (new := await self._claim(refusals, rest))
                generation = self._replica.generation
                await self._await_lease(rest)
                self._held.check()
                if not new:
                    break
        except OutdatedMember:  # a release could still shut out the library of 0.7.0
            raise
        except BaseException:
            self._end()
            raise
        self._generation = generation

    async def _claim(self, refusals: dict[Lock, int], rest: Callable[[], float | None]) -> dict[Lock, int]:
        """Return the larger tokens that have refused the claims."""
        parts = self._held._parts
        claims = [Claim(each.space, each.name, each.fence, refusals.get((each.space, each.name))) for each in parts]
        while True:
            with suppress(ResultLost):  # repeating it does no harm
                reply = await self._replica._write(writes.claim(self._block, claims), rest(), writes.VERSION)
                return dict(result_of(reply))

    async def _await_lease(self, rest: Callable[[], float | None]) -> None:
        """After an outage, the dictionary may answer a moment before the lock is valid again."""
        left = rest()
        patience = self._countdown(TRY_PATIENCE_S if left is None else min(left, TRY_PATIENCE_S))
        while self._held._loss_now() == SUSPENDED and patience():
            await self._replica._driver.runtime.wait(bool, POLL_S, Signal())

    def _end(self) -> None:
        """Remove the claims without waiting. If that fails, the next holder replaces them, or they age out."""
        self._generation = ""
        self._replica._calls.start(writes.release(self._block), lambda *_: None, writes.VERSION, is_optional=True)

    def _check_handle(self) -> None:
        """Raise if the lock is known to be gone. A suspension is no reason to fail, because the claim decides."""
        self._held._still_suspended()
        if shared := [each for each in self._held._parts if each.mode is not Mode.EX]:
            raise InvalidRequest(
                f"lock {name_text(shared[0].name)!r} has mode {shared[0].mode.name}, and only EX can guard writes; "
                "of a multi-lock, pass one exclusive part, as in held[name]"
            )

    # -- the ways to write

    async def _decide(self, write: bytes, timeout: float | None) -> bool:
        if not (generation := self._generation):
            raise NotHeld("a guarded write must be inside the block of `with dictionary.guarded(held) as mine`")
        self._check_handle()
        guarded = writes.guarded(self._block, write)
        if (result := await self._replica._decide(guarded, timeout, writes.VERSION, generation)) is None:
            raise self._refusal()
        return bool(result)

    async def _write(self, write: bytes, timeout: float | None) -> bool:
        return await self._decide(write, timeout)

    async def _apply(self, write: bytes | None, timeout: float | None) -> None:
        if write is not None:
            await self._decide(write, timeout)

    def _refusal(self) -> LockLost:
        """The block cannot continue even if the lock returns, so this is never ``LockSuspended``."""
        if self._held._loss_now() not in (None, SUSPENDED):
            self._held.check()
        first = self._held._parts[0]
        name, what = first._record.subject()
        text = (
            f"nothing was written to {self._replica.name!r}, because {what} "
            f"(fence {first.fence}) no longer guards it: a later holder has entered its block, or the dictionary "
            "was recovered or has too many blocks"
        )
        return LockLost(text, name=name, fence=first.fence, reason=UNCLAIMED)
