"""A dropped client leaves no session, even if its caller was cancelled or interrupted while it connected."""

import gc
import threading

import pytest

import dlm
import vsync
from dlm.testing.clusters import MemoryCluster
from tests.dlm.client.cancellations import REQUESTS, check_every_step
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
