"""Libraries and commands refuse a daemon that is older than the last release, and name the upgrade step."""

import asyncio
import contextlib
import socket
import threading

import pytest

import dlm
import vsync
from dlm.cli import main as dlm_main
from tests.vsync.ipc.remote.ports import WELCOME
from vsync.cli import run
from vsync.ipc.framing import encode
from vsync.ipc.remote import dial

#: The welcome of a release before 0.7.0.
TOO_OLD = ["welcome", 1, {key: value for key, value in WELCOME.items() if key != "version"}]
ADVICE = "upgrade all nodes to 0.7.0 first"


@pytest.fixture
def url(tmp_path):
    def serve():
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as peer:
                    peer.recv(4096)
                    peer.sendall(encode(TOO_OLD))

    with socket.create_server(str(tmp_path / "s"), family=socket.AF_UNIX) as listener:
        thread = threading.Thread(target=serve)
        thread.start()
        yield str(tmp_path / "s")
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()


@pytest.mark.parametrize(
    ("connect", "error"),
    [
        (vsync.connect, vsync.NotConnected),
        (dlm.connect, dlm.NotConnected),
        (lambda url: asyncio.run(dlm.AsyncClient(url).open()), dlm.NotConnected),
    ],
    ids=["vsync", "dlm", "asyncio"],
)
def test_a_library_refuses_it(url, connect, error):
    with pytest.raises(error, match=ADVICE):
        connect(url)


@pytest.mark.parametrize(("main", "word", "code"), [(run, "status", 4), (run, "check", 2), (dlm_main, "ls", 4)])
def test_a_command_refuses_it(url, main, word, code, capsys):
    assert main([word, "--url", url]) == code
    assert ADVICE in "".join(capsys.readouterr())


def test_a_remote_client_does_not_take_it_for_a_passing_refusal():
    with pytest.raises(vsync.errors.DaemonTooOld) as refused:
        dial._welcome(TOO_OLD)
    assert ADVICE in dial._trouble(refused.value)
