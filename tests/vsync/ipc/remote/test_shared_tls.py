"""Callers and the tunnel take turns with a real TLS connection."""

import contextlib
import itertools
import os
import socket
import ssl
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.dlm.client.session.scenarios.steps import Stepper, strike
from tests.mutation import fails_with, reverted
from tests.vsync.ipc.interrupts import JobTimeout, asynchronous, on_arrival
from tests.waiting import until
from vsync.ipc.remote import shared_tls
from vsync.ipc.remote.shared_tls import SHORT, SharedTls, _Turn


class Link:
    def __init__(self, client, node, pool):
        self.tls, self.node, self.pool = SharedTls(client), node, pool

    def send(self, data):
        if not self.tls.try_write(data):
            self.tls.unsent.extend(data)

    def tunnel_sends(self, data):
        self.tls.unsent.extend(data)
        self.pool.submit(self.tls.flush).result(30)

    def received(self):
        data = b""
        with contextlib.suppress(BlockingIOError):
            while True:
                data += self.node.recv(1 << 16)
        return data

    def signal_inside_the_write(self, handler):
        signals = itertools.count()

        def once(*_):
            if next(signals):
                return
            with pytest.raises(BufferError):
                self.tls._line[0].view.release()
            handler()

        return on_arrival(self.node, once)


@pytest.fixture
def link(tls_pair, monkeypatch):
    monkeypatch.setattr(shared_tls, "TURN_S", 0.001)
    with ThreadPoolExecutor(1) as pool:
        yield Link(*tls_pair, pool)


def test_a_caller_writes_short_frames_itself_unless_others_are_queued(link):
    link.send(b"first ")
    assert link.received() == b"first "
    link.send(b"x" * (SHORT + 1))
    link.send(b" last")
    assert link.received() == b""
    link.tunnel_sends(b"")
    assert link.received() == b"x" * (SHORT + 1) + b" last"


@pytest.mark.parametrize("raises", [False, True])
def test_the_tunnel_and_a_handler_send_while_a_caller_is_interrupted_at_any_step(link, raises):
    def handler():
        link.send(b"H")
        link.tunnel_sends(b"T")
        if raises:
            strike()

    seen = set()
    with Stepper() as stepper:
        for step in itertools.count(1):
            where, error = stepper.run(lambda: link.send(b"caller"), step, handler)
            if where is None:
                break
            assert (error is not None) == raises, where
            link.tunnel_sends(b".")
            seen.add(link.received())
            assert not link.tls._line, where
    assert seen == {b"callerHT.", b"HT." if raises else b"HTcaller."}


@fails_with(reverted(_Turn.revoke, "self.view.release()", "pass"))
def test_a_revoked_turn_never_reaches_openssl(link):
    link.tls._has_room = lambda: link.tunnel_sends(b"lease") or True
    assert not link.tls.try_write(b"caller")
    assert link.received() == b"lease"


def test_the_tunnel_sends_while_a_handler_runs_inside_the_write(link):
    with link.signal_inside_the_write(lambda: link.tunnel_sends(b" lease")):
        assert link.tls.try_write(b"caller")
    assert link.received() == b"caller lease"


@pytest.mark.parametrize("error", [TimeoutError, ValueError])
def test_an_exception_inside_the_write_reaches_the_program_and_repeats_nothing(link, error):
    def handler():
        raise error

    with link.signal_inside_the_write(handler), pytest.raises(error):
        link.send(b"caller")
    link.tunnel_sends(b" lease")
    assert link.received() == b"caller lease"


@pytest.mark.parametrize("error", [TimeoutError, ValueError, ssl.SSLWantWriteError, JobTimeout])
def test_an_exception_from_another_thread_reaches_the_program_and_repeats_nothing(link, error):
    with on_arrival(link.node, asynchronous(error)), pytest.raises(error):
        link.send(b"caller")
    link.tunnel_sends(b" lease")
    assert link.received() == b"caller lease"


def test_callers_queue_their_frames_on_an_untested_python(tls_pair, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "version_info", (3, 99, 0))
        tls = SharedTls(tls_pair[0])
    assert not tls.try_write(b"caller")


@pytest.mark.parametrize("is_wrapped", [False, True])
@fails_with(reverted(_Turn.revoke, "(None, self.code)", "()"))
def test_a_turn_is_not_revoked_while_its_thread_is_in_the_builtin(link, monkeypatch, is_wrapped):
    if is_wrapped:  # as by a tool that traces functions
        write = SharedTls._write
        monkeypatch.setattr(SharedTls, "_write", lambda *args: write(*args))
    monkeypatch.setattr(shared_tls, "SHORT", size := 1 << 22)
    near, far = socket.socketpair()
    link.tls._tls_write = near.sendall
    caller = threading.Thread(target=link.send, args=(bytes(size),))
    with near:
        with far:
            caller.start()
            far.recv(1)
            is_revoked = link.tls._line[0].revoke()
        caller.join()
    assert not is_revoked


def fill(link):
    """Return what a caller has written until the kernel refused a frame, as if it lacked memory."""
    link.tls._has_room, sent = lambda: True, b""
    while not link.tls.unsent:
        link.send(frame := os.urandom(1000))
        sent += frame
    return sent


def test_a_frame_that_the_kernel_refuses_is_sent_later(link):
    sent, received = fill(link), link.received()
    link.tunnel_sends(b"lease")
    until(lambda: link.tunnel_sends(b"") or not link.tls.unsent)
    assert received + link.received() == sent + b"lease"


def test_a_refusal_that_an_interrupt_hides_ends_the_connection(link):
    fill(link)
    link.tls.unsent.clear()
    link.tls._line.append(_Turn(b"interrupted"))
    link.received()
    with pytest.raises((BrokenPipeError, ssl.SSLError)):
        link.tunnel_sends(bytes(2000))  # OpenSSL would send the refused frame in place of the first half
    assert not link.tls.try_write(b"later")


def test_a_caller_leaves_a_full_socket_to_the_tunnel(link):
    while link.tls.try_write(bytes(1000)):
        assert not link.tls.unsent


def test_a_child_that_was_forked_without_hooks_never_uses_the_keys_of_its_parent(link, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(os, "getpid", os.getppid)
        assert not link.tls.try_write(b"child")
    assert link.received() == b""


def test_a_finalizer_in_the_turn_of_the_tunnel_does_not_wait_for_its_own_thread(link, monkeypatch):
    monkeypatch.setattr(shared_tls, "wait_until", lambda *_: pytest.fail("each release would delay the lease"))
    monkeypatch.setattr(link.tls.socket, "recv", lambda _: link.send(b"release"))
    link.tls.receive()
    link.tls.flush()
    assert link.received() == b"release"
