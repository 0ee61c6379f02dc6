"""No write to a closed local connection raises SIGPIPE, in a client or in the node that a program embeds."""

import asyncio
import contextlib
import select
import signal
import socket
from multiprocessing import Pipe
from types import SimpleNamespace

import pytest

import vsync
from tests.vsync.bare_sessions import HELLO
from tests.vsync.ipc.sigpipe import no_sigpipe, refuse_writes
from tests.waiting import until
from vsync.ipc import aio, portability, socket_channel
from vsync.ipc.framing import encode
from vsync.ipc.listener import Listener
from vsync.runtime.process import NodeProcess


@pytest.mark.parametrize("connect", [socket_channel.connect, lambda path: asyncio.run(aio.connect(path))])
def test_a_client_whose_daemon_closes_before_the_hello(tmp_path, monkeypatch, connect):
    with socket.create_server(path := str(tmp_path / "d.sock"), family=socket.AF_UNIX) as server:
        monkeypatch.setattr(socket_channel, "hello", lambda name: server.accept()[0].close() or HELLO)
        with no_sigpipe(), pytest.raises(vsync.NotConnected):
            connect(path)


def test_a_thread_whose_connection_is_closed(served):
    with no_sigpipe(), contextlib.closing(socket_channel.connect(served.path)) as channel:
        channel._socket.shutdown(socket.SHUT_WR)
        with pytest.raises(vsync.NotConnected):
            channel.call("fake", "echo", {}, 30)


def test_an_event_loop_whose_connection_is_closed(served):
    async def call():
        with contextlib.closing(await aio.connect(served.path)) as channel:
            channel._socket.shutdown(socket.SHUT_WR)
            await asyncio.wrap_future(channel.start("fake", "echo", {}))

    with no_sigpipe(), pytest.raises(vsync.NotConnected):
        asyncio.run(call())


def send_and_wait_for_the_answer(served, client, frame):
    """The node has tried to answer when it has begun a later turn of its loop."""
    for data in (frame, b""):
        client.sendall(data + encode([0, "fake", "silence", {}]))
        until(lambda: served.core.requests)
        served.core.requests.clear()


@pytest.mark.parametrize("hello", [HELLO, socket_channel.hello("x")], ids=["plain", "with shared memory"])
def test_a_node_whose_client_has_gone_before_the_welcome(served, hello):
    with no_sigpipe(), served.raw() as client:
        refuse_writes(client)
        send_and_wait_for_the_answer(served, client, hello)


def test_a_node_whose_client_has_gone_before_it_gets_its_reply_socket(served):
    with no_sigpipe(), served.raw() as client:
        send_and_wait_for_the_answer(served, client, HELLO)
        refuse_writes(client)
        send_and_wait_for_the_answer(served, client, encode(["reply_socket"]))


def test_a_node_whose_client_has_gone_before_it_is_refused(served):
    with no_sigpipe(), served.raw() as client:
        refuse_writes(client)
        client.sendall(encode(["nonsense"]))
        hang_up = select.poll()
        hang_up.register(client, select.POLLHUP)
        assert hang_up.poll(30_000)


def test_a_full_node_whose_client_has_gone(tmp_path):
    with select.epoll() as epoll, contextlib.closing(Listener(tmp_path / "d.sock", epoll)) as listener:
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(tmp_path / "d.sock"))
        with no_sigpipe():
            listener.turn_away(b"full")


def test_an_order_to_the_process_of_a_node_that_has_exited():
    ours, theirs = Pipe()
    theirs.close()
    with ours, no_sigpipe():
        NodeProcess._order(SimpleNamespace(_lock=contextlib.nullcontext(), _control=ours), "stop")


def write_to_closed_socket():
    near, far = socket.socketpair()
    far.close()
    with near, pytest.raises(BrokenPipeError):
        near.send(b"x")


def test_the_programs_own_writes_still_raise_the_signal():
    with pytest.raises(AssertionError, match="SIGPIPE"), no_sigpipe():
        portability.without_sigpipe(write_to_closed_socket)
        write_to_closed_socket()


def test_a_signal_that_the_program_has_blocked_stays_blocked():
    with no_sigpipe():
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGPIPE])
        portability.without_sigpipe(write_to_closed_socket)
        assert signal.SIGPIPE in signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGPIPE])


def test_a_greenlet_that_finishes_first_does_not_expose_another_one():
    greenlet = pytest.importorskip("greenlet")
    main = greenlet.getcurrent()

    def wait_and_write():
        main.switch()
        write_to_closed_socket()

    greenlets = [greenlet.greenlet(lambda: portability.without_sigpipe(wait_and_write)) for _ in range(2)]
    with no_sigpipe():
        for each in greenlets * 2:
            each.switch()
    assert all(each.dead for each in greenlets)
