"""The rows of the load table about many process groups, and about many members of one."""

from __future__ import annotations

import contextlib
import os
import resource
import selectors
import signal
import socket
import threading
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

import vsync
from tests.lab.lock_bench.load.watching import WAIT_S, LoadRow, Watched, watched
from tests.lab.lock_bench.measuring import Bench
from tests.lab.ring_bench.worker_processes import Handler, Workers
from vsync.errors import VsyncError
from vsync.ipc.framing import PROTOCOL_VERSION, Decoder, encode

GROUPS = (100, 2000, 20_000)
MEMBERS = (20, 200, 1000)
AT_ONCE = 100  #: joins under way


class _Joiner:
    """A session in many groups. It counts the members that leave by their reason."""

    def __init__(self, client: vsync.Client, count: int) -> None:
        self.client = client
        self._count = count
        self._seen: Counter[str] = Counter()
        self._all = {reason: threading.Event() for reason in ("nodedown", "procdown")}
        client.channel.on_push("group", self._on_view, quick=True)

    def join(self) -> None:
        start = self.client.channel.start
        for first in range(0, self._count, AT_ONCE):
            numbers = range(first, min(first + AT_ONCE, self._count))
            for reply in [start("group", "join", {"group": f"group/{n}", "changes": True}) for n in numbers]:
                reply.result(WAIT_S)

    def wait(self, reason: str) -> None:
        if not self._all[reason].wait(WAIT_S):
            raise VsyncError(f"only {self._seen[reason]} of {self._count} groups have reported {reason}")

    def _on_view(self, kind: str, view: Mapping[str, Any]) -> None:
        for process in view["left"]:
            self._seen[process["reason"]] += 1
            if self._seen[process["reason"]] == self._count:
                self._all[process["reason"]].set()


def many_groups(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows. Each group has a member at each of three nodes. Raises ``VsyncError``."""
    for count in GROUPS if bench.options.full else GROUPS[:1]:
        with watched(bench.transport) as scene, contextlib.ExitStack() as stack:
            clients = [stack.enter_context(vsync.connect(scene.cluster[name].url, "joiner")) for name in "abc"]
            yield from _group_rows(scene, count, *(_Joiner(client, count) for client in clients))


def _group_rows(scene: Watched, count: int, a: _Joiner, b: _Joiner, c: _Joiner) -> Iterator[LoadRow]:
    with scene.measure("groups: join at three nodes", count) as row:
        for joiner in (c, b, a):
            joiner.join()
    yield row
    with scene.measure("groups: list", count) as row:
        a.client.groups()
    yield row
    with scene.measure("groups: status", count) as row:
        a.client.status()
    yield row
    with scene.measure("groups: a node dies", count, ring=False) as row:
        scene.cluster.kill("c")
        a.wait("nodedown")
        b.wait("nodedown")
    yield row
    with scene.measure("groups: it starts and lists them", count, ring=False) as row:
        scene.cluster.restart("c")
        scene.cluster.wait_view("abc")
        with vsync.connect(scene.cluster["c"].url) as new:
            scene.cluster.wait(
                lambda: sum(map(len, new.groups().values())) == 2 * count, "groups are missing", WAIT_S
            )
    yield row
    scene.cluster.wait(lambda: not a.client.status()["services"]["dlm"]["grants_wait_ms"], "grants still wait")
    with scene.measure("groups: a session ends", count) as row:
        b.client.close()
        a.wait("procdown")
    yield row


def many_members(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows. The members are sessions of one process, at three nodes. Raises ``VsyncError``."""
    for count in MEMBERS if bench.options.full else MEMBERS[:1]:
        with watched(bench.transport) as scene, contextlib.ExitStack() as stack:
            urls = [scene.cluster["abc"[number % 3]].url for number in range(count)]
            views = stack.enter_context(vsync.connect(urls[0], "watcher")).watch("crowd")
            crowd = stack.enter_context(Workers([(_crowd, (urls,))]))
            with scene.measure("members: join one after the other", count) as row:
                crowd.each("crowd")
                next(view for view in views if len(view.members) == count)
                row.note = f"{count * (count + 1) // 2} views"
            yield row
            with scene.measure("members: all die at once", count) as row:
                os.kill(crowd.pids[0], signal.SIGKILL)
                next(view for view in views if not view.members)
            yield row


@contextlib.contextmanager
def _crowd(urls: list[str]) -> Iterator[Handler]:
    """The body of the members' process. Its command is the name of a group to join.

    One thread reads all sockets. A ``Client`` has a thread each, and hundreds that wake at once starve the daemons.
    """
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))

    def join(group: str) -> None:
        for url in urls:
            member = stack.enter_context(socket.socket(socket.AF_UNIX))
            member.connect(url.removeprefix("unix://"))
            member.sendall(encode(["vsync", PROTOCOL_VERSION, {"name": "member", "pid": os.getpid()}]))
            member.sendall(encode([1, "group", "join", {"group": group, "changes": True}]))
            selector.register(member, selectors.EVENT_READ, Decoder())
            while not _read(selector):
                pass

    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
        yield join


def _read(selector: selectors.BaseSelector) -> bool:
    """Read what the members are sent. True if a reply is among it."""
    replied = False
    for key, _ in selector.select():
        if not (data := os.read(key.fd, 1 << 16)):
            raise VsyncError("a daemon has closed the session of a member")
        key.data.feed(data)
        for frame in iter(key.data.next, None):
            if frame[0] == "error" or frame[1] is False:
                raise VsyncError(f"a member is refused: {frame[2]}")
            replied |= frame[0] == 1
    return replied
