"""Addresses, the arithmetic of the lease, and files of keys."""

import itertools
import os

import pytest

import dlm
from vsync import cli
from vsync.errors import ConfigError, NotConnected
from vsync.helpers.url import parse
from vsync.ipc.remote.key_changes import add_key, revoke_key
from vsync.ipc.remote.key_list import read_key_list
from vsync.ipc.remote.lease import Promise

S = 1_000_000


def test_addresses():
    assert parse("/a?b") == parse("unix:///a?b") == parse("vsync:///a%3Fb") == ("/a?b", (), {})
    assert parse("vsync://a,[::1]:9/?key=/k+1") == ("", (("a", 7412), ("::1", 9)), {"key": "/k+1"})


@pytest.mark.parametrize("rest", ["", "a,", "a:0", "a:65536", "a:x", "::1", "u@a", "a/b", "a..b", "a?key=%00"])
def test_wrong_addresses(rest):
    with pytest.raises(NotConnected, match="is not an address"):
        parse(f"vsync://{rest}")


@pytest.mark.parametrize(
    "text", ["vsync://a?order=listed\n", "vsync://a?order=listed ", " vsync://a?order=listed\r\n"]
)
def test_white_space_around_an_address_is_ignored(text):
    assert parse(text) == ("", (("a", 7412),), {"order": "listed"})


@pytest.mark.parametrize("query", ["order=Listed", "order=listed%20", "key=k&amp;order=listed"])
def test_an_option_that_would_be_ignored_by_mistake_is_refused(query):
    with pytest.raises(NotConnected):
        parse(f"vsync://a?{query}")
    assert parse("vsync://a?order=random&newer=1").options == {"order": "random", "newer": "1"}


def test_the_clients_deadline_is_never_after_the_nodes():
    for client, node, delay, left in itertools.product((99, 101), (99, 101), (0, 5 * S), (100, S, 9 * S)):
        promise, came = Promise(), 70 * S + delay * node // 100  # the request leaves at the real time 0
        promise.ask(3 * S, came)
        answer = promise.answer(1, came + left, 2 * S, 4 * S, came)
        assert (answer.deadline - 3 * S) * node <= (promise.until - 70 * S) * client
        assert promise.until == came + min(left, 2 * S)


def test_a_promise_is_not_taken_back():
    promise = Promise()
    promise.ask(5, S)
    promise.answer(1, 3 * S, 2 * S, 4 * S, S)
    assert promise.answer(2, 0, S, 4 * S, S).deadline == 0
    assert promise.until == 3 * S


@pytest.mark.parametrize("reads_requests", [True, False])
def test_a_starved_node_tells_its_client_in_time_that_it_has_no_lease(reads_requests):
    """The client asks four times a second, and the node reads at most one request a second."""
    promise, deadline, timeout = Promise(), 2 * S, 4 * S
    promise.ask(50 * S, 0)
    told = None
    for second in range(9):
        if reads_requests:
            promise.ask(50 * S + second * S // 4, second * S)
        answer = promise.answer(1, deadline, 2 * S, timeout, second * S)
        assert answer.is_news(told) or not reads_requests, "a client without another address must hear the node"
        told = answer
        if answer.span:
            granted = answer.asked
        client_leaves = answer.asked - granted > timeout
        assert client_leaves == (second * S > deadline + timeout)
    renewed = promise.answer(1, 11 * S, 2 * S, timeout, 9 * S)
    assert (renewed.asked, renewed.span) == (52 * S if reads_requests else 50 * S, 2 * S)


def test_files_of_keys(tmp_path):
    keys, key = tmp_path / "list", tmp_path / "key"
    add_key(keys, "one", 5, 6, key)
    assert keys.stat().st_mode & 0o777 == key.stat().st_mode & 0o777 == 0o600
    assert key.read_text().splitlines()[2] not in keys.read_text()  # the client's secret
    with pytest.raises(ConfigError, match="File exists"):
        add_key(keys, "two", 5, 6, key)
    assert revoke_key(keys, "one").clients == read_key_list(str(keys))[0].clients == ()
    keys.chmod(0o644)
    with pytest.raises(ConfigError, match="accessible to other users"):
        read_key_list(str(keys))


@pytest.mark.parametrize(
    ("key", "text"),
    [("", "needs a client key"), ("/no/key", "be read"), pytest.param(__file__, "is not a", id="no key")],
)
def test_without_a_key_nothing_connects(monkeypatch, key, text):
    monkeypatch.setenv("VSYNC_CLIENT_KEY", key)
    monkeypatch.delattr("socket.create_connection")
    with pytest.raises(dlm.NotConnected, match=text):
        dlm.connect("vsync://a.invalid")


@pytest.mark.live
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to give a file to another group")
def test_the_daemons_user_is_known_by_its_group_if_root_owns_the_secrets(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    keys, file = tmp_path / "clients.keys", tmp_path / "vsyncd.toml"
    file.write_text('[cluster]\nname = "c"\n')
    add_key(keys, "one", 5, 6, tmp_path / "key")
    os.chown(keys, 0, 4242)
    keys.chmod(0o640)
    assert [cli.run(["clients", "add", "web", "-c", str(file), "--user", user]) for user in ("4242", "4243")] == [
        1,
        0,
    ]
