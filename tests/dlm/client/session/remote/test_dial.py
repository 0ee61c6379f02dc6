"""A client finds a node although its name server fails, or its balancer first chooses a node that refuses."""

import contextlib
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.waiting import until
from vsync import NotConnected
from vsync.ipc.framing import encode
from vsync.ipc.remote import dial, host_names
from vsync.ipc.remote.key_list import read_key_list

pytestmark = pytest.mark.live

LONG_S = 60


def dialled_node(url):
    with contextlib.closing(dial.dial(url, "test")) as line:
        return line.welcome["node"]["name"]


class NameServer:
    """Answers for all names under ``.test``. Without addresses it fails, and while it is silent it blocks."""

    def __init__(self):
        self.addresses = ["127.0.0.1"]
        self.answers = threading.Event()
        self.answers.set()
        self.waiting = []
        self._real = socket.getaddrinfo

    def getaddrinfo(self, host, port, *args, **options):
        if not host.endswith(".test"):
            return self._real(host, port, *args, **options)
        self.waiting.append(host)
        self.answers.wait(LONG_S)
        self.waiting.remove(host)
        if not self.addresses:
            raise socket.gaierror(socket.EAI_AGAIN, "the name server fails")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (ip, port)) for ip in self.addresses]


@pytest.fixture
def name_server(monkeypatch):
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server.getaddrinfo)
    monkeypatch.setattr(host_names, "_remembered", {})
    monkeypatch.setattr(host_names, "_lookups", {})
    yield server
    server.answers.set()
    for lookup in host_names._lookups.values():
        lookup.join()


def url_with_names(site, nodes):
    hosts = ",".join(f"{node}.test:{site.ports[node]}" for node in nodes)
    return f"vsync://{hosts}?key={site.key}&order=listed"


def test_addresses_are_remembered_when_the_name_server_fails(site, name_server):
    url = url_with_names(site, "a")
    assert dialled_node(url) == "a"
    name_server.addresses = []
    assert dialled_node(url) == "a"


def test_a_silent_name_server_is_not_waited_for_and_is_asked_once(site, name_server):
    url = url_with_names(site, "a")
    dialled_node(url)
    name_server.answers.clear()
    assert [dialled_node(url) for _ in range(3)] == ["a"] * 3
    until(lambda: name_server.waiting == ["a.test"])


def test_the_names_of_unused_nodes_are_remembered_too(site, name_server):
    url = url_with_names(site, "ab")
    assert dialled_node(url) == "a"
    until(lambda: ("b.test", site.ports["b"]) in host_names._remembered)
    name_server.addresses = []
    dial.try_last(("a.test", site.ports["a"]))
    assert dialled_node(url) == "b"


@pytest.mark.parametrize(
    "hosts", ["all.test:{port}", "127.0.0.2:{port},all.test:{port}"], ids=["alone", "in a list"]
)
def test_a_hung_node_does_not_hide_the_other_addresses_of_a_name(site, name_server, monkeypatch, hosts):
    """The kernel still accepts connections for a stopped daemon, and a name server may always list it first."""
    monkeypatch.setattr(dial, "PREFETCH_S", LONG_S)
    port = site.ports["a"]
    name_server.addresses = ["127.0.0.2", "127.0.0.1"]
    with socket.create_server(("127.0.0.2", port)):
        assert dialled_node(f"vsync://{hosts.format(port=port)}?key={site.key}&order=listed") == "a"


def test_a_list_follows_the_changing_addresses_of_a_name(site, name_server, monkeypatch):
    monkeypatch.setattr(host_names, "ANSWER_S", LONG_S)
    name_server.addresses = ["127.0.0.2", "127.0.0.3"]
    for _ in range(2):
        with pytest.raises(NotConnected):
            dialled_node(url_with_names(site, "ab"))
    name_server.addresses = ["127.0.0.3", "127.0.0.1"]
    assert dialled_node(url_with_names(site, "ab")) in "ab"


def test_a_hung_node_does_not_hide_the_addresses_that_a_name_has_gained(site, name_server, monkeypatch):
    """A program may start while the name of a service has only one address."""
    monkeypatch.setattr(dial, "PREFETCH_S", LONG_S)
    monkeypatch.setattr(host_names, "ANSWER_S", LONG_S)
    port = site.ports["a"]
    url = f"vsync://127.0.0.3:{port},all.test:{port}?key={site.key}&order=listed"
    assert dialled_node(url) == "a"
    name_server.addresses = ["127.0.0.2", "127.0.0.1"]
    with socket.create_server(("127.0.0.2", port)):
        assert dialled_node(url) == "a"


def test_the_names_in_a_list_are_looked_up_concurrently(site, name_server, monkeypatch):
    """Otherwise a silent name server would use up a second of the keep time for each name."""
    monkeypatch.setattr(host_names, "ANSWER_S", LONG_S)
    name_server.addresses = ["127.0.0.1", "127.0.0.2"]
    for node in "ab":
        host_names.resolve((f"{node}.test", site.ports[node]))
    name_server.answers.clear()
    with ThreadPoolExecutor() as pool:
        dialled = pool.submit(dialled_node, url_with_names(site, "ab"))
        try:
            until(lambda: sorted(name_server.waiting) == ["a.test", "b.test"], seconds=LONG_S / 3)
        finally:
            name_server.answers.set()
        assert dialled.result() in "ab"


def test_a_silent_name_server_does_not_block_an_address_in_the_same_list(site, name_server):
    name_server.answers.clear()
    assert dialled_node(f"vsync://b.test,127.0.0.1:{site.ports['a']}?key={site.key}") == "a"
    assert "b.test" in name_server.waiting


def test_a_new_answer_replaces_the_remembered_addresses(name_server, monkeypatch):
    monkeypatch.setattr(host_names, "ANSWER_S", LONG_S)
    host_names.resolve(("a.test", 7))
    name_server.addresses = ["127.0.0.2", "127.0.0.3"]
    assert host_names.resolve(("a.test", 7)) == [("127.0.0.2", 7), ("127.0.0.3", 7)]


def test_a_name_that_was_never_resolved_is_reported(site, name_server):
    name_server.addresses = []
    with pytest.raises(NotConnected, match=r"a\.test:\d+ cannot be used: the name server fails"):
        dialled_node(url_with_names(site, "a"))


class Balancer:
    """Sends connections to a mock node that refuses with these codes, and afterwards to the real node."""

    def __init__(self, site, monkeypatch, refusals):
        self._refusals = iter(refusals)
        self._context = read_key_list(str(site.key_list))[1]
        self._real = dial._connect
        monkeypatch.setattr(dial, "_connect", self._connect)

    def _connect(self, address):
        code = next(self._refusals, None)
        if code is None:
            return self._real(address)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            client = self._real(listener.getsockname())
            threading.Thread(target=self._refuse, args=(listener.accept()[0], code)).start()
        return client

    def _refuse(self, plain, code):
        with plain, contextlib.suppress(OSError):
            if code == "hang up before TLS":
                return
            with self._context.wrap_socket(plain, server_side=True) as connection:
                connection.recv(4096)
                if code != "hang up":
                    connection.sendall(encode(["error", code, "not here"]))


@pytest.mark.parametrize("code", ["behind", "busy", "stopped", "silent", "hang up", "hang up before TLS"])
def test_a_balancer_is_tried_again_after_a_temporary_refusal(site, monkeypatch, code):
    Balancer(site, monkeypatch, [code] * (dial.BALANCER_TRIES - 1))
    assert dialled_node(site.url("a")) == "a"


def test_slow_refusals_do_not_reduce_the_number_of_attempts(site, monkeypatch):
    monkeypatch.setattr(dial, "NEXT_S", 0)
    Balancer(site, monkeypatch, ["behind"] * (dial.BALANCER_TRIES - 1))
    assert dialled_node(site.url("a")) == "a"


def test_a_slow_node_is_preferred_to_one_that_is_stopping(site, monkeypatch):
    """Otherwise the clients of a stopping node waste their turns to move, and later all connect simultaneously."""
    stopping, slow = ("stopping.test", 1), ("slow.test", 1)
    waits_for_slow_node = threading.Event()
    lines = {address: dial.dial(site.url("a"), "test")._replace(address=address) for address in (stopping, slow)}
    lines[stopping].welcome["wanted"] = False
    attempts = dial._Attempts(None, "test")
    next_result = attempts._results.get

    def attempt(address):
        if address == slow:
            waits_for_slow_node.wait(LONG_S)
        attempts._results.put((address, lines[address]))

    def wait(timeout):
        if attempts._spare and timeout > dial.NEXT_S:
            waits_for_slow_node.set()
        return next_result(timeout=timeout)

    monkeypatch.setattr(dial, "SLOW_S", LONG_S)
    attempts._run, attempts._results.get = attempt, wait
    with contextlib.closing(lines[stopping]), contextlib.closing(lines[slow]):
        chosen = attempts.first_good([stopping, slow])
    waits_for_slow_node.set()
    assert chosen.address == slow


def test_the_attempts_at_a_balancer_are_limited(site, monkeypatch):
    Balancer(site, monkeypatch, ["behind"] * dial.BALANCER_TRIES)
    with pytest.raises(NotConnected, match=r"not here \(behind\)"):
        dialled_node(site.url("a"))


@pytest.mark.parametrize("code", ["revoked", "policy", "protocol"])
def test_a_lasting_refusal_is_not_tried_again(site, monkeypatch, code):
    Balancer(site, monkeypatch, [code])
    with pytest.raises(NotConnected, match=code):
        dialled_node(site.url("a"))


@pytest.mark.parametrize(("port", "purpose"), [(7410, "traffic between nodes"), (7413, "vsync join")])
def test_a_wrong_default_port_is_explained(site, monkeypatch, port, purpose):
    def answer_without_tls():
        with listener.accept()[0] as plain, contextlib.suppress(OSError):
            while plain.recv(4096):
                plain.sendall(b"\xff" + bytes(8) + b"\x7f")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=answer_without_tls, daemon=True).start()
        monkeypatch.setattr(dial, "_connect", lambda _: socket.create_connection(listener.getsockname(), LONG_S))
        monkeypatch.setattr(dial, "BALANCER_TRIES", 1)
        options = url_with_names(site, "a").partition("?")[2]
        with pytest.raises(NotConnected, match=f"not a client port.*is for {purpose}, and clients use port 7412"):
            dialled_node(f"vsync://127.0.0.1:{port}?{options}")
