"""The clusters that are disturbed and measured: three ``vsyncd`` on this machine, and a record of their views."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterable, Iterator

from tests.lab.ring.network_namespaces import NetnsCluster
from vsync.client import client
from vsync.errors import NotConnected, VsyncError
from vsync.helpers.clock import boot_us
from vsync.testing.local_cluster import LocalCluster

REST_S = 0.7  #: more than a merge interval and a hold: nothing of the last change goes on


class NotSeen(VsyncError):
    """An expected view did not come."""


class Watch:
    """Which members each watcher has seen last, and when. Filled by watching threads, read by the bench."""

    def __init__(self, watchers: Iterable[str]) -> None:
        self._changed = threading.Condition()
        self._seen: dict[str, tuple[frozenset[str], int]] = {name: (frozenset(), 0) for name in watchers}
        self.views = dict.fromkeys(self._seen, 0)  #: how many views each has seen

    def saw(self, watcher: str, members: Iterable[str], at: int) -> None:
        """``watcher`` was sent a view at boot-clock µs ``at``. A node that is not watched is ignored."""
        with self._changed:
            if watcher in self._seen:
                self._seen[watcher] = (frozenset(members), at)
                self.views[watcher] += 1
                self._changed.notify_all()

    def until(self, members: Iterable[str], timeout_s: float) -> int:
        """Wait until the current view of every watcher is ``members``. Return when the last one got it (µs).

        Raises ``NotSeen``.
        """
        wanted, end = frozenset(members), time.monotonic() + timeout_s
        with self._changed:
            while any(seen != wanted for seen, _ in self._seen.values()):
                if not self._changed.wait(max(0.0, end - time.monotonic())) and time.monotonic() >= end:
                    raise NotSeen(f"no view of {', '.join(sorted(wanted))} within {timeout_s:g} s: {self._seen}")
            return max(at for _, at in self._seen.values())


class LocalSubject(LocalCluster):
    """On the loopback."""

    @contextlib.contextmanager
    def watch(self, names: Iterable[str]) -> Iterator[Watch]:
        """Watch the views at these nodes with sessions like those of ``vsync watch``."""
        names = list(names)
        watch = Watch(names)
        with contextlib.ExitStack() as stack:
            for name in names:
                follow(name, stack.enter_context(client.connect(self[name].url, "bench")), watch)
            yield watch

    def settle(self) -> None:
        """Wait until all nodes are in one view, and then until they are idle."""
        self.wait_view(self.names)
        time.sleep(REST_S)


class CabledSubject(LocalSubject, NetnsCluster):
    """Each daemon is in a network namespace of its own, whose ``network`` can be cut. Needs root."""


def follow(name: str, session: client.Client, watch: Watch) -> None:
    """Report every regular view of ``session`` to ``watch``, on a thread, until the session ends."""

    def work() -> None:
        with contextlib.suppress(NotConnected):
            for view in session.views():
                now = boot_us()
                if not view.transitional:
                    watch.saw(name, [member.name for member in view.members], now)

    threading.Thread(target=work, name=f"follow-{name}", daemon=True).start()
