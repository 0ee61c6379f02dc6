"""A remote channel whose event loop is closed while it connects."""

import asyncio
import gc
import socket
import threading

import pytest

from vsync.ipc import aio as local_aio
from vsync.ipc.remote import aio
from vsync.ipc.remote.dial import BYE, Line


@pytest.fixture(params=[80, 120, 160, 700])
def any_collector(request):
    """Earlier collections decide the order in which garbage is finalized."""
    before = gc.get_threshold()
    gc.collect()
    gc.set_threshold(request.param)
    yield
    gc.set_threshold(*before)


@pytest.mark.usefixtures("any_collector")
@pytest.mark.parametrize("is_dialed_first", [True, False])
def test_a_line_that_no_loop_takes_is_closed_with_a_bye(monkeypatch, is_dialed_first):
    near, far = socket.socketpair()
    lines, may_return = [Line(("a", 1), near, None, {}, None)], threading.Event()
    del near
    monkeypatch.setattr(aio, "dial", lambda url, name: may_return.wait() and lines.pop())

    def finish_dialing():
        threads = [thread for thread in threading.enumerate() if thread.name == "vsync-dial"]
        may_return.set()
        for thread in threads:
            thread.join()

    loop = asyncio.new_event_loop()
    loop.set_exception_handler(lambda loop, context: None)  # the task is destroyed while it is pending
    loop.create_task(local_aio.connect("vsync://a"))  # noqa: RUF006 - it must become garbage
    loop.run_until_complete(asyncio.sleep(0))
    if is_dialed_first:
        finish_dialing()
    loop.close()
    finish_dialing()
    gc.collect()
    with far:
        far.settimeout(60)
        assert far.recv(100) == BYE
