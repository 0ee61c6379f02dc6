"""Each test of this folder runs over daemons and over embedded nodes, and many also as a remote client."""

import contextlib
import signal

import pytest

from tests.dlm.client.session.scenarios.hosts import kinds_of_hosts

kind = kinds_of_hosts(remote=False)


def keep_time(request):
    """A module may set the keep time of its daemons in ``KEEP_MS``. Embedded nodes have none."""
    return {"timing": {"keep_ms": request.module.KEEP_MS}} if hasattr(request.module, "KEEP_MS") else {}


@pytest.fixture(scope="module")
def one_node(kind, tmp_path_factory, request):
    with contextlib.closing(kind(1, tmp_path_factory.mktemp("one"), **keep_time(request))) as hosts:
        yield hosts


@pytest.fixture(scope="module")
def three_nodes(kind, tmp_path_factory, request):
    with contextlib.closing(kind(3, tmp_path_factory.mktemp("three"), **keep_time(request))) as hosts:
        yield hosts


@pytest.fixture
def host(one_node):
    one_node.heal()
    yield one_node
    one_node.end_clients()


@pytest.fixture
def hosts(three_nodes):
    three_nodes.heal()
    yield three_nodes
    three_nodes.end_clients()


@pytest.fixture
def on_signal():
    """Sets the handler of SIGUSR1."""
    before = signal.getsignal(signal.SIGUSR1)
    yield lambda handler: signal.signal(signal.SIGUSR1, lambda *_: handler())
    signal.signal(signal.SIGUSR1, before)
