"""The plugin that fails a test which starts a daemon although it is not marked as live.

Such a test would bring real timers into the gate, and with them failures by chance. A daemon reports its start to
``$NOTIFY_SOCKET``, as it does under systemd, so this also notices one that a command or a script has started.
"""

import contextlib
import os
import socket

import pytest

from tests.tiers.kinds import is_live

_LISTENER = pytest.StashKey[socket.socket]()


def pytest_configure(config):
    listener = config.stash[_LISTENER] = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    config.add_cleanup(listener.close)
    listener.bind("")  # Linux chooses an abstract address
    listener.setblocking(False)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    """This runs before all fixtures, so it also covers those that tests share."""
    if is_live(item):
        os.environ.pop("NOTIFY_SOCKET", None)
    else:
        os.environ["NOTIFY_SOCKET"] = "@" + item.config.stash[_LISTENER].getsockname()[1:].decode()


@pytest.fixture(autouse=True)
def only_live_tests_start_daemons(request):
    yield
    messages = []
    with contextlib.suppress(BlockingIOError):
        while True:
            messages.append(request.config.stash[_LISTENER].recv(4096))
    if any(b"READY=1" in message for message in messages):
        pytest.fail("this test has started a daemon: mark it as live (docs/testing.md)", pytrace=False)
