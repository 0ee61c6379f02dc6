"""How the key store changes: all members store a draft, and then the node list names it.

The change of the node list counts only if that list is still the one from which the draft was made. So two changes
cannot undo each other, and the one that lost is made again from the newer key store.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import NamedTuple, TypeVar

from vsync.cluster.keystore.contents import MAX_BYTES, KeyStore
from vsync.cluster.management.autopilot.environment import Mutex, Runtime
from vsync.cluster.management.local_store import LocalStore
from vsync.cluster.management.member_calls import Members
from vsync.cluster.management.own_node import OwnNode, Standing
from vsync.errors import RequestFailed
from vsync.ipc.reply import run_blocking
from vsync.quorum.node_changes import Change

PATIENCE_S = 10.0  #: for one change; a failure of a member takes a few seconds to pass
#: Codes of refusals that another attempt may not meet.
PASSING = frozenset({"busy", "overtaken", "lost", "no_quorum", "unreachable", "absent", "backpressure"})
NOT_MANAGED = "this cluster uses static configuration; run vsync adopt to make it a managed cluster"

_T = TypeVar("_T")


class Draft(NamedTuple):
    """A new key store, and a change of a node that is made with it."""

    store: KeyStore
    beside: Change | None = None


async def keep_trying(runtime: Runtime, attempt: Callable[[], Awaitable[_T]], seconds: float = PATIENCE_S) -> _T:
    """Return the result of the first attempt that succeeds. Raises the last ``RequestFailed`` after that time."""
    end, pause = runtime.now() + seconds, 0.02
    while True:
        try:
            return await attempt()
        except RequestFailed as e:
            if e.code not in PASSING or runtime.now() >= end:
                raise
        await runtime.sleep(pause * runtime.uniform(0.5, 1.5))  # two nodes must not keep overtaking each other
        pause = min(2 * pause, 0.3)


def persist(attempt: Callable[[], _T], seconds: float = PATIENCE_S) -> _T:
    """As ``keep_trying``, for a command that blocks."""

    async def flow() -> _T:
        return attempt()

    return run_blocking(keep_trying(Runtime(), flow, seconds))


class Changes:
    """Thread-safe. The methods raise ``RequestFailed``."""

    def __init__(self, node: OwnNode, members: Members, local: LocalStore, runtime: Runtime) -> None:
        self._node, self._members, self._local = node, members, local
        self.runtime, self._lock = runtime, Mutex(runtime)
        self._confirmed = "", b""  # the last view and key store for which ``_confirm`` has succeeded

    async def present(self, seconds: float = 0) -> tuple[Standing, KeyStore]:
        """Return the primary view and its key store, after waiting for them for at most this time."""
        standing, store = await keep_trying(self.runtime, self._local.follow, seconds)
        if store is None:
            raise RequestFailed("not_managed", NOT_MANAGED)
        return standing, store

    async def make(
        self,
        next_draft: Callable[[Standing, KeyStore], Awaitable[Draft | None] | Draft | None],
        seconds: float = PATIENCE_S,
    ) -> tuple[Standing, KeyStore]:
        """Put in force what ``next_draft`` returns, until it returns ``None``. All members have the result then.

        It must see from the key store whether its work is done, as an attempt may fail and still take effect.
        """
        tried = False

        async def step() -> tuple[Standing, KeyStore] | None:
            nonlocal tried
            async with self._lock:
                standing, store = await self.present()
                draft = next_draft(standing, store)
                draft = await draft if isinstance(draft, Awaitable) else draft
                if draft is not None or tried:
                    await self._confirm(standing, store)
                if draft is None:
                    return standing, store
                tried = True
                await self.propose(standing, draft._replace(store=replace(draft.store, serial=store.serial + 1)))
                return None

        while (done := await keep_trying(self.runtime, step, seconds)) is None:
            pass
        return done

    async def propose(self, standing: Standing, draft: Draft) -> None:
        """One attempt."""
        store, beside = draft
        if beside is None:
            store = store.updated(standing.node_list)
        if len(store.packed) > MAX_BYTES:
            raise RequestFailed("invalid", "the key store is full; revoke unused client keys")
        self._local.add_draft(store)
        answers = await self._members.ask(standing.members, "fetch", digest=store.digest, node=self._node.id)
        for answer in answers.values():
            if isinstance(answer, RequestFailed):
                raise answer
        await self.name_in_list(standing, store.digest, beside)

    async def name_in_list(self, standing: Standing, digest: bytes, beside: Change | None = None) -> None:
        """Let the node list name this digest."""
        args = {"after": standing.node_list.digest, "digest": digest, "stored_at": list(standing.present)}
        await self._node.change_nodes("key_store", {**args, "beside": beside and list(beside.row)})

    async def _confirm(self, standing: Standing, store: KeyStore) -> None:
        """No member may be two steps behind: it would lose the others in a change of the cluster key."""
        if self._confirmed == (standing.view, store.digest):
            return
        for peer, state in (await self._members.ask_all(standing.members, "state")).items():
            if state["digest"] != store.digest:
                raise RequestFailed("busy", f"node {peer.name} has a different key store; run vsync check there")
        self._confirmed = standing.view, store.digest
