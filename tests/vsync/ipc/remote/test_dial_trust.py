"""A client accepts only the certificate in its key file, even if another package makes ``ssl`` trust more."""

import contextlib
import ssl
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.vsync.ipc.remote.ports import LONG_S, Port
from tests.waiting import until
from vsync import NotConnected
from vsync.ipc.remote import dial
from vsync.ipc.remote.key_changes import certificate_of, new_pem
from vsync.ipc.remote.tls import load_own


def trust_the_system(context, certificate):
    """What ``truststore`` does on Linux."""
    context.load_verify_locations(cadata=certificate)


def verify_nothing(context, certificate):
    context.verify_mode = ssl.CERT_NONE


@pytest.fixture(params=[trust_the_system, verify_nothing])
def foreign_pem(request, monkeypatch):
    """The secret and the certificate of a server that OpenSSL accepts, although it is no node."""
    pem, wrap_socket = new_pem(False), ssl.SSLContext.wrap_socket

    def wrap(context, sock, server_side=False, **options):
        if not server_side:
            request.param(context, certificate_of(pem))
        return wrap_socket(context, sock, server_side, **options)

    monkeypatch.setattr(ssl.SSLContext, "wrap_socket", wrap)
    monkeypatch.setattr(dial, "_failed", {})
    return pem


@pytest.fixture
def port(files):
    with contextlib.closing(Port(files[0])) as port:
        yield port


def outcome_of_dial(port, key):
    """Return the error, if any, and what the server has received."""
    with ThreadPoolExecutor(1) as pool:
        dialing = pool.submit(dial.dial, f"vsync://127.0.0.1:{port.address[1]}?key={key}", "test")
        until(lambda: port.work() or port.admitted)
        port.welcome_all()
        if not (error := dialing.exception(LONG_S)):
            dialing.result().close()
    port.admitted[0].settimeout(LONG_S)
    with contextlib.suppress(ConnectionError):
        return error, port.admitted[0].recv(4096)
    return error, b""


def test_a_server_with_another_certificate_is_refused_and_gets_no_frame(foreign_pem, port, files):
    load_own(port.context, None, foreign_pem)
    error, received = outcome_of_dial(port, files[1])
    assert isinstance(error, NotConnected)
    assert "does not have the key list" in str(error)
    assert not received


def test_the_node_is_still_accepted(foreign_pem, port, files):
    error, received = outcome_of_dial(port, files[1])
    assert error is None
    assert b"vsync" in received
