"""Replicas outlive restarts of real daemons."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import threading
from pathlib import Path

import pytest

import vsync
from tests import forking
from tests.lab.ring.remote_access import RemoteAccess
from tests.timers import LiveCluster
from tests.vsync.memory_nodes import WAIT
from tests.waiting import until
from vsync import ReplicatedDict
from vsync.ipc import restart_note
from vsync.replicas.driver import steps

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture(scope="module")
def daemons():
    cluster = LiveCluster(3)
    cluster.access = RemoteAccess(cluster)
    with cluster:
        yield cluster


def sockets():
    found = set()
    for number in set(map(int, os.listdir("/proc/self/fd"))) - forking.own_descriptors():
        with contextlib.suppress(OSError):
            found.add(os.readlink(f"/proc/self/fd/{number}"))
    return {name for name in found if name.startswith("socket:")}


@pytest.fixture
def cluster(daemons):
    """Also checks that a test leaves no thread and no socket behind."""
    for name in set(daemons.names) - set(daemons.running):
        daemons.restart(name)
    daemons.wait_view(daemons.names)
    threads, before = set(threading.enumerate()), sockets()
    yield daemons
    until(lambda: set(threading.enumerate()) <= threads and sockets() <= before, "everything is closed", WAIT)


def restart(cluster, name):
    cluster.leave(name)
    cluster.restart(name)
    cluster.wait_view(cluster.names)


def test_idle_dictionaries_keep_their_state_through_a_rolling_restart(cluster, caplog):
    caplog.set_level(logging.INFO, "vsync")
    members = [ReplicatedDict(vsync.connect(node.url), "idle") for node in cluster.nodes]
    members[0]["limit"] = 10
    generation = members[0].generation
    until(lambda: all(member.peek("limit") == 10 for member in members))
    for name in cluster.names:
        restart(cluster, name)
    assert members[2].compare_and_set("limit", 10, 20, timeout=WAIT)
    until(lambda: all(member.current and member.peek("limit") == 20 for member in members))
    assert {member.generation for member in members} == {generation}
    for member in members:
        member.close()
    assert [member.handed_over for member in members] == [True] * 3
    assert caplog.text.count("; reconnecting") >= 3
    assert caplog.text.count("is current again") >= 3


@pytest.mark.parametrize("remote", [False, True], ids=["local", "remote"])
def test_the_dictionaries_of_a_client_rejoin_in_one_session_with_their_options(cluster, remote):
    name = cluster.names[0]
    url = cluster.access.url(name) if remote else cluster[name].url
    groups = [f"many {remote} {number}" for number in range(10)]

    async def main(client):
        threads = [ReplicatedDict(client, group, permissions=0o600) for group in groups]
        async with (
            vsync.AsyncClient(url) as session,
            vsync.AsyncReplicatedDict(session, f"tasks {remote}") as tasks,
        ):
            await tasks.set("before", 1)
            for shared in threads:
                shared["before"] = 1
            restart(cluster, name)
            assert await tasks.get("before", timeout=WAIT) == 1
        assert [shared.get("before", timeout=WAIT) for shared in threads] == [1] * 10
        assert len(asyncio.all_tasks()) == 1
        return threads[0]

    with vsync.connect(url, "program") as client:
        shared = asyncio.run(main(client))
        with vsync.connect(url) as other:
            listing = other.groups()
            ((_, program),) = {(row["session"], row["name"]) for group in groups for row in listing[group]}
            assert "program" in program
            ReplicatedDict(other, groups[0], permissions=0o600).close()
        if (child := os.fork()) == 0:
            is_refused = False
            try:
                is_refused = isinstance(shared.submit("k", 1).exception(0), vsync.ForkedProcess)
                shared.close()
                client.close()
            finally:
                os._exit(not is_refused)
        assert os.waitpid(child, 0)[1] == 0
        assert shared.copy(timeout=WAIT) == {"before": 1}
    with pytest.raises(vsync.NotConnected, match="closed by this program"):
        shared.copy()


def test_writes_under_way_at_a_crash_are_applied_once(cluster):
    first, second, _ = cluster.names
    with (
        vsync.connect(cluster.access.url(first, second)) as moving,
        vsync.connect(cluster[second].url) as staying,
        ReplicatedDict(moving, "busy") as writer,
        ReplicatedDict(staying, "busy") as reader,
    ):
        assert writer.copy() == reader.copy()
        futures = [writer.submit(key, bytes(1000)) for key in range(2000)]
        futures[0].result(WAIT)
        cluster.kill(first)
        assert not any(future.result(WAIT) for future in futures)
        assert list(reader) == list(range(2000))


def test_a_call_still_waits_when_the_new_daemon_has_removed_its_restart_note(cluster, monkeypatch):
    monkeypatch.setattr(steps, "PATIENCE_S", 0)
    node, request, polls = cluster.nodes[0], steps.Rejoin._request, []
    socket = Path(node.url.removeprefix("unix://"))

    def request_after_the_note_has_gone(self):
        polls.append(restart_note.is_expected(str(socket)))
        if polls.count(False) > 2:
            request(self)

    monkeypatch.setattr(steps.Rejoin, "_request", request_after_the_note_has_gone)
    with vsync.connect(node.url) as client, ReplicatedDict(client, "slow restart") as shared:
        shared["k"] = 1
        cluster.leave(node.name)
        restart_note.write(socket, 10**6 * 600)  # as with a keep time that is longer than the usual patience
        until(lambda: polls.count(True) > 1)
        polls.clear()
        cluster.restart(node.name)
        shared["k"] = 2


def test_calls_fail_while_the_daemon_stays_away_and_work_when_it_is_back(cluster, monkeypatch, caplog):
    monkeypatch.setattr(steps, "PATIENCE_S", 0)
    node = cluster.nodes[0]

    async def close_while_away():
        async with vsync.AsyncClient(node.url) as session, vsync.AsyncReplicatedDict(session, "async") as tasks:
            await tasks.copy()
            cluster.kill(node.name)
            with pytest.raises(vsync.NotConnected, match="still trying"):
                await tasks.copy()
            await tasks.close()
            assert tasks.handed_over
            assert len(asyncio.all_tasks()) == 1

    with vsync.connect(node.url) as client, vsync.connect(node.url) as other:
        stays, closed = ReplicatedDict(client, "stays"), ReplicatedDict(client, "closed")
        once, orphan = ReplicatedDict(client, "once", reconnect=False), ReplicatedDict(other, "stays")
        with vsync.connect(cluster.nodes[1].url) as far, ReplicatedDict(far, "stays") as keeper:
            for shared in (stays, closed, once, orphan, keeper):
                shared["k"] = 1
            asyncio.run(close_while_away())
            for timeout in (None, 0.01):
                with pytest.raises(vsync.NotConnected, match="still trying"):
                    stays.set("k", "given up", timeout=timeout)
            with pytest.raises(vsync.NotConnected):
                closed.set("k", "given up", timeout=0.01)
            closed.close()
            assert (stays.current, stays.peek("k"), closed.handed_over) == (False, 1, False)
            assert "'closed' is closed, but some of its writes were not confirmed" in caplog.text
            other.close()
            cluster.restart(node.name)
            assert stays.get("k", timeout=WAIT) == 1
        for shared, error in ((once, vsync.NotConnected), (orphan, vsync.NotConnected), (closed, vsync.NotMember)):
            with pytest.raises(error):
                shared.get("k")


def test_a_member_that_was_away_during_a_deletion_does_not_bring_the_state_back(cluster):
    node = cluster.nodes[0]
    with vsync.connect(node.url) as client, ReplicatedDict(client, "deleted") as shared:
        shared["k"] = 1
        cluster.leave(node.name)
        assert vsync.delete_state(cluster.nodes[1].url, "deleted", timeout=WAIT)
        cluster.restart(node.name)
        with pytest.raises(vsync.NotMember):
            shared.get("k", timeout=WAIT)
