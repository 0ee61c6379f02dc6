"""A dropped client leaves no session, even if its caller was cancelled or interrupted while it connected."""

import asyncio
import gc
import inspect
import threading

import pytest

import dlm
import vsync
from dlm.testing.clusters import MemoryCluster
from tests.dlm.client.cancellations import REQUESTS, check_every_step, with_locks
from tests.waiting import until
from vsync.flows.dialer import Dialer
from vsync.flows.threads import ThreadDriver


@pytest.fixture(scope="module")
def url():
    with MemoryCluster(1) as cluster:
        yield cluster.url()


@pytest.mark.parametrize("flow", REQUESTS)
def test_a_cancellation_at_any_step_leaves_nothing(url, flow, monkeypatch):
    check_every_step(flow, url, monkeypatch)


@pytest.mark.parametrize("call", [lambda url: dlm.Client(url).acquire("x"), lambda url: vsync.Client(url).status()])
def test_an_interrupt_while_a_thread_connects_leaves_nothing(url, call, monkeypatch):
    channels, is_dropped, begin = [], threading.Event(), Dialer._begin

    def begin_late(self, channel):
        is_dropped.wait()
        channels.append(channel)
        begin(self, channel)

    async def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(Dialer, "_begin", begin_late)
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(ThreadDriver, "wait", interrupt)
        call(url)
    gc.collect()
    is_dropped.set()
    until(lambda: channels and channels[0].end_reason and not channels[0]._reader.is_alive())


def lock_in_a_thread(url):
    dlm.Client(url).acquire("x").release()


def open_in_a_thread(url):
    vsync.ReplicatedDict(vsync.Client(url), "late").close()


async def open_in_a_task(url):
    async with vsync.AsyncReplicatedDict(vsync.AsyncClient(url), "late"):
        pass


@pytest.mark.parametrize("use", [lock_in_a_thread, open_in_a_thread, with_locks, open_in_a_task])
def test_a_client_that_has_waited_for_its_daemon_needs_no_garbage_collector(url, use, tmp_path, monkeypatch):
    channels, begin, note_setback = [], Dialer._begin, Dialer._note_setback

    def let_the_daemon_appear(self, error):
        (tmp_path / "socket").symlink_to(url.removeprefix("unix://"))
        note_setback(self, error)

    async def main():
        path = tmp_path / "socket"
        await (use(path) if inspect.iscoroutinefunction(use) else asyncio.to_thread(use, path))
        await asyncio.to_thread(until, lambda: channels[0].end_reason, "the end of the session")

    monkeypatch.setattr(Dialer, "_begin", lambda self, new: (channels.append(new), begin(self, new))[1])
    monkeypatch.setattr(Dialer, "_note_setback", let_the_daemon_appear)
    gc.disable()
    try:
        asyncio.run(main())
    finally:
        gc.enable()
