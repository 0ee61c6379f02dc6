"""Runs the node of a host that uses seeds, keeps asking them, and stops that node if the cluster has removed it."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

from vsync.cluster.keystore.wishes import Wishes
from vsync.cluster.management.autopilot.duties import KEEP_QUORUM_S, RESIGN_S
from vsync.cluster.management.changes import PASSING
from vsync.cluster.seeds.disk import LOCK, Disk
from vsync.cluster.seeds.environment import HostRuntime, RunningNode
from vsync.cluster.seeds.search import Search
from vsync.config.file import Site
from vsync.errors import NotConnected, RequestFailed, VsyncError
from vsync.helpers.logs import get_logger
from vsync.ipc.channel import Channel
from vsync.ipc.reply import Reply, wait_until
from vsync.runtime.thread import NodeThread

if TYPE_CHECKING:
    from vsync.ipc.aio import LoopChannel


LOOK_S = 2.0  #: between two looks whether the node has a quorum, and between two calls to a missing seed
ASK_S = 30.0  #: at most between two rounds of a node that has one, unless a round has shown a conflict
ANSWER_S = 5.0
ABANDON_S = 3.0  #: for a search to end, which may be waiting for a lookup

_log = get_logger("vsync.seeds")


class Supervisor:
    """Has the methods of ``NodeThread``. The constructor returns at once, and a thread looks for the cluster.

    ``launch`` starts the node that is on the disk. While no node runs, sessions are refused with ``NotConnected``.
    ``may_be_new``: an empty state directory means a new host, and not a lost disk.
    """

    def __init__(
        self,
        disk: Disk,
        site: Site,
        wishes: Callable[[], Wishes],
        launch: Callable[[], RunningNode],
        may_be_new: bool = False,
        runtime: HostRuntime | None = None,
    ) -> None:
        self._disk, self._wishes, self._launch = disk, wishes, launch
        self._runtime = runtime or HostRuntime()
        self._node: RunningNode | None = None
        self._stopping = Reply()  # no further node is launched
        self._leaving: dict[None, threading.Thread] = {}  # at most one; a signal handler may add it
        self._graceful = True
        self._spent_s = 0.0  # of the time limit of the stop, before the node began to leave
        self._launched, self.ended = Reply(), Reply()
        with contextlib.ExitStack() as opened:
            opened.enter_context(disk.locked(LOCK))
            if may_be_new:
                disk.begin(former=False)
            self._search = Search(disk, site, wishes, self._stopping, self._runtime)
            self._opened = opened.pop_all()
        try:
            self._runtime.thread("vsync-seeds", self._run).start()
        except BaseException:  # after Ctrl-C the thread may be running, and the caller has nothing to stop it with
            self.stop(graceful=False)
            self._opened.close()
            raise

    @property
    def pid(self) -> int:
        node = self._node
        return node.pid if node else os.getpid()

    @property
    def failure(self) -> Exception | None:
        node = self._node
        return self.ended.error or (node.failure if node else None)

    @property
    def why_waiting(self) -> str:
        """Why no node runs yet."""
        return self._search.why or "the seeds have not answered yet"

    def wait_for_launch(self, timeout: float | None) -> bool:
        """Wait until the first node runs, or the search has ended. Return false if the time is over."""
        return wait_until(self._launched.done, timeout, self._launched)

    def leave(self) -> None:
        self._stopping.settle(None, None)
        thread = self._runtime.thread("vsync-resign", self._leave)
        if self._leaving.setdefault(None, thread) is thread:
            thread.start()

    def stop(self, graceful: bool) -> None:
        self._graceful &= graceful
        self._stopping.settle(None, None)
        if graceful:
            self.leave()
        if graceful and not self.is_calling():
            with contextlib.suppress(RuntimeError):  # a signal handler has interrupted its start
                self._leaving[None].join()
        if (node := self._node) is not None:
            node.stop(graceful, self._spent_s)
        if not self.is_calling():
            self.wait(ABANDON_S)

    def is_calling(self) -> bool:
        node = self._node
        return node is not None and node.is_calling()

    def record(self, reason: str) -> None:
        if (node := self._node) is not None:
            node.record(reason)

    def post(self, call: Callable[[], None]) -> None:
        """As ``NodeThread.post``. A waiting host is alive too, so it makes the call itself."""
        if self.ended.settled:
            raise NotConnected("the node has stopped")
        if isinstance(node := self._node, NodeThread):
            with contextlib.suppress(NotConnected):
                return node.post(call)
        return call()

    def wait(self, timeout: float | None) -> bool:
        return wait_until(self.ended.done, timeout, self.ended)

    def channel(self, name: str) -> Channel:
        return self._running().channel(name)

    async def _async_channel(self, name: str) -> LoopChannel:
        return await self._running()._async_channel(name)

    def _running(self) -> RunningNode:
        if (node := self._node) is None:
            if self._stopping.settled or self.ended.settled:
                raise NotConnected(
                    f"the node has failed: {self.failure}" if self.failure else "the node was stopped"
                )
            raise NotConnected(f"the node has not joined its cluster: {self.why_waiting}")
        return node

    async def _run(self) -> None:
        failure = None
        try:
            while await self._search.find_node():
                self._node = node = self._launch()
                self._launched.settle(None, None)
                if self._stopping.settled:  # ``stop`` may not have seen this node
                    await self._runtime.stop(node, self._graceful)
                if not await self._must_stop(node):
                    break
                await self._runtime.stop(node, graceful=True)
                self._node = None
        except Exception as e:  # noqa: BLE001 - it becomes the failure of the node
            failure = e
        self._opened.close()
        self.ended.settle(None, failure)
        self._launched.settle(None, None)

    async def _must_stop(self, node: RunningNode) -> bool:
        """Return false when the node has ended, and true as soon as the host has to search again."""
        search, runtime = self._search, self._runtime
        due = 0.0  # the round before the start may have been too short for a verdict
        while not await runtime.has_ended(node, LOOK_S + search.least_pause_s):
            try:
                view = (await runtime.ask(node, "status", {"brief": True}, ANSWER_S))["view"]
                is_primary = view is not None and bool(view["primary"])
                if is_primary and runtime.now() < due and not search.is_suspicious:
                    await search.call_missing_seeds({row["id"] for row in view["members"]}, lambda: node.wait(0))
                    continue
                due = runtime.now() + ASK_S * runtime.uniform(0.7, 1)
                if await search.must_stop(is_primary, lambda: node.wait(0)) and not self._stopping.settled:
                    return True
                for address, kind in search.conflicts.items():
                    await runtime.ask(node, "conflict", {"address": address, "kind": kind}, ANSWER_S)
                if is_primary and self._wishes().no_vote:
                    await self._withhold_vote(node)
            except (NotConnected, RequestFailed, TimeoutError):
                continue  # the node is ending, or is busy
            except VsyncError as e:
                _log.warning("seeds_not_asked", why=str(e))
        return False

    async def _withhold_vote(self, node: RunningNode) -> None:
        """The host may have got ``--no-vote`` when it was a node already. This changes nothing otherwise."""
        try:
            await self._runtime.ask(node, "withhold_vote", {"node": None}, ANSWER_S)
        except RequestFailed as e:
            if e.code not in PASSING:
                _log.warning("vote_not_withheld", why=str(e))

    async def _leave(self) -> None:
        if (node := self._node) is None:
            return
        try:
            if self._wishes().leave_on_stop:
                resigned = (await self._runtime.ask(node, "resign", {}, RESIGN_S))["resigned"]
                _log.info("leaves_cluster" if resigned else "stays_in_cluster")
            else:
                await self._keep_quorum(node)
        except (VsyncError, TimeoutError) as e:
            _log.warning("stays_in_cluster", why=str(e))
        finally:
            node.leave()

    async def _keep_quorum(self, node: RunningNode) -> None:
        """Only a cluster with ``voters`` has standbys. Service managers allow no further time for them."""
        began = self._runtime.now()
        try:
            stored = self._disk.read_node()
            if stored and stored.store.autopilot and stored.store.autopilot.voters:
                await self._runtime.ask(node, "keep_quorum", {}, KEEP_QUORUM_S)
        except NotConnected:
            pass
        except (VsyncError, TimeoutError) as e:
            _log.warning("no_votes_for_standbys", why=str(e))
        self._spent_s = self._runtime.now() - began
