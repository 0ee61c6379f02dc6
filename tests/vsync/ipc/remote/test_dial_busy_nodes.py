"""Clients that wait for several busy nodes cost one handshake each."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.vsync.ipc.remote.ports import LONG_S, Port
from tests.waiting import until
from vsync.ipc.remote import dial
from vsync.ipc.remote.key_changes import add_key

CROWD = 20


class Crowd:
    """Two nodes, and clients that know both."""

    def __init__(self, files, stack):
        self._pool = stack.enter_context(ThreadPoolExecutor(CROWD))
        self.first, self.second = (stack.enter_context(contextlib.closing(Port(files[0]))) for _ in range(2))
        hosts = ",".join(f"127.0.0.1:{port.address[1]}" for port in (self.first, self.second))
        self._url = f"vsync://{hosts}?key={files[1]}&order=listed"
        self.connections = []

    def queue_at_both(self, clients):
        self._dials = [self._pool.submit(dial.dial, self._url, "test") for _ in range(clients)]
        until(lambda: len(self.connections) == 2 * clients)

    def shake_hands_at(self, port):
        until(lambda: port.work_until_idle() or len(port.admitted) == len(self._dials))

    def welcome_at(self, port):
        port.welcome_all()
        for each in self._dials:
            with contextlib.closing(each.result(LONG_S)) as line:
                assert line.address == port.address


@pytest.fixture
def crowd(files, monkeypatch):
    def noting(context, plain, second, on_answer, shake_hands=dial._shake_hands):
        crowd.connections.append(second)
        return shake_hands(context, plain, second, on_answer)

    for name, value in {"NEXT_S": 0.01, "SLOW_S": LONG_S, "CONNECT_S": LONG_S, "_shake_hands": noting}.items():
        monkeypatch.setattr(dial, name, value)
    monkeypatch.setattr(dial, "_failed", {})
    with contextlib.ExitStack() as stack:
        crowd = Crowd(files, stack)
        yield crowd


@pytest.mark.parametrize("faster", ["first", "second"])
def test_a_crowd_of_reconnecting_clients_costs_one_handshake_each(crowd, faster):
    fast, slow = (crowd.first, crowd.second) if faster == "first" else (crowd.second, crowd.first)
    crowd.queue_at_both(CROWD)
    crowd.shake_hands_at(fast)
    slow.work_until_idle()
    crowd.welcome_at(fast)
    assert (fast.begun, slow.begun, len(crowd.connections)) == (CROWD, 0, 2 * CROWD)
    assert not dial._failed


@pytest.mark.parametrize("trouble", ["closes", "stalls"])
def test_a_client_returns_to_the_other_node_if_the_one_that_answered_fails(crowd, monkeypatch, trouble):
    if trouble == "stalls":
        monkeypatch.setattr(dial, "SLOW_S", 0.05)
    crowd.queue_at_both(1)
    crowd.shake_hands_at(crowd.first)
    if trouble == "closes":
        crowd.first.close()
    crowd.shake_hands_at(crowd.second)
    crowd.welcome_at(crowd.second)


def test_a_node_that_has_failed_does_not_cost_a_client_its_place_at_another(crowd):
    dial.try_last(crowd.second.address)
    crowd.queue_at_both(1)
    crowd.shake_hands_at(crowd.second)
    crowd.shake_hands_at(crowd.first)
    crowd.welcome_at(crowd.first)
    assert len(crowd.connections) == 2


def test_a_key_is_loaded_again_only_when_its_file_changes(crowd, files, tmp_path, monkeypatch):
    loads, load = [], dial.client_context
    monkeypatch.setattr(dial, "client_context", lambda path: loads.append(path) or load(path))
    crowd.first.close()

    def dial_twice():
        for _ in range(2):
            with pytest.raises(dial.NotConnected):
                dial.dial(f"vsync://127.0.0.1:{crowd.first.address[1]}?key={files[1]}", "test")

    dial_twice()
    assert len(loads) == 1
    add_key(files[0], "new", 1000, 1000, tmp_path / "new.key")
    (tmp_path / "new.key").replace(files[1])
    dial_twice()
    assert len(loads) == 2
