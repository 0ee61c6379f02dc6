"""A slip in a request of a strict session has no effect, and its client hears of it."""

import contextlib
import socket

import pytest

import dlm
import vsync
from dlm.protocol.modes import EX
from dlm.testing.clusters.memory import MemoryCluster
from tests.waiting import until
from vsync.ipc.framing import Decoder, encode


class Foreign:
    """A client that was written from docs/ipc.md."""

    def __init__(self, url, **options):
        self.socket, self.decoder = socket.socket(socket.AF_UNIX), Decoder()
        self.socket.settimeout(20)
        self.socket.connect(url.removeprefix("unix://"))
        self.first = self.send("vsync", 1, {"name": "foreign", **options})

    def send(self, *frame):
        self.socket.sendall(encode(frame))
        while not self.decoder.has_frame():
            data = self.socket.recv(1 << 16)
            assert data
            self.decoder.feed(data)
        return self.decoder.next()

    def call(self, verb, **args):
        return self.send(1, "dlm", verb, args)[2]

    def close(self):
        self.socket.close()


@pytest.fixture(scope="module")
def url():
    with MemoryCluster(1) as cluster:
        yield cluster.url("a")


def test_a_misspelt_space_does_not_give_two_holders(url):
    slip = {"h": 1, "name": "ledger", "mode": EX, "lockspace": "bank"}
    with dlm.connect(url, space="bank") as locks, locks.lock("ledger"):
        with contextlib.closing(Foreign(url, strict=True)) as client:
            client.call("space_open", space="bank")
            reply = client.call("lock", **slip)
            assert "fence" not in reply, "two programs believe that they hold the ledger"
            assert (reply["code"], reply["argument"]) == ("unknown_argument", "lockspace")
            assert "'lockspace'" in reply["message"]
            assert "'space'" in reply["message"]
            assert client.call("ls_fresh") == []
            assert client.first[2]["strict"] is True
        with contextlib.closing(Foreign(url)) as client:  # who does not ask is served as ever
            assert "strict" not in client.first[2]
            assert "fence" in client.call("lock", **slip)


@pytest.fixture
def client(url):
    """A strict client that holds ``mine`` with handle 1."""
    with contextlib.closing(Foreign(url, strict=True)) as client:
        assert "fence" in client.call("lock", h=1, name="mine", mode=EX)
        yield client


def held(client):
    return [row["name"] for row in client.call("ls_fresh") if row["holders"]]


@pytest.mark.parametrize(
    ("verb", "args", "code", "argument"),
    [
        ("lock", {"no_queue": True}, "unknown_argument", "no_queue"),
        ("lock", {"noqueue": "false"}, "invalid", "noqueue"),
        ("lock", {"persistent": 1}, "invalid", "persistent"),
        ("lock", {"noqueue": None}, "invalid", "noqueue"),
        ("lock", {"cache": "privat", "blocking": True}, "invalid", "cache"),
        ("lock", {"space": None}, "invalid", None),
        ("lock", {"space": b"default"}, "invalid", None),
        ("lock", {"space": ["default"]}, "invalid", None),
        ("lock", {"space": ""}, "invalid", None),
        ("unlock", {"h": 1, "cancel": 0}, "invalid", "cancel"),
        ("unlock_all", {"locks": [{"h": 1}, {"h": 2, "valbk": True}]}, "unknown_argument", "valbk"),
        ("unlock_all", {"locks": [{"h": 1, "cancel": True}]}, "unknown_argument", "cancel"),
        ("unlock_all", {"locks": [{"h": 1, "ivvalblk": "no"}]}, "invalid", "ivvalblk"),
        ("purge", {"space": "bank"}, "unknown_argument", "space"),  # it would purge all lockspaces
    ],
)
def test_a_slip_is_refused_with_and_without_a_reply(client, verb, args, code, argument):
    args = {"h": 2, "name": "other", "mode": EX, **args} if verb == "lock" else args
    reply = client.call(verb, **args)
    assert (reply["code"], reply.get("argument")) == (code, argument)
    *head, push = client.send(0, "dlm", verb, args)
    assert (head, push["code"], push.get("argument")) == ([0, "node", "refused"], code, argument)
    assert held(client) == [b"mine"]


@pytest.mark.parametrize(
    ("service", "verb", "args", "code"),
    [
        ("dlm", "lock", {"h": 2, "name": "other", "mode": EX}, "invalid"),
        ("dlm", "unlock", {"h": "1"}, "invalid"),
        ("dlm", "unlok", {"h": 1}, "unknown_verb"),
        ("dml", "unlock", {"h": 1}, "unknown_service"),
    ],
)
def test_a_wrong_request_without_a_reply_gets_a_push(client, service, verb, args, code):
    *head, push = client.send(0, service, verb, args)
    assert (head, push["code"]) == ([0, "node", "refused"], code)
    assert held(client) == [b"mine"]


def test_strict_is_a_boolean(url):
    with contextlib.closing(Foreign(url, strict=1)) as client:
        assert client.first[:2] == ["error", "protocol"]


def test_our_client_is_strict_and_logs_the_push(url, caplog):
    with vsync.connect(url) as client:
        assert client.channel.welcome["strict"] is True
        client.channel.post("dlm", "unlock", {"handle": 1})
        until(lambda: "unlock has no argument 'handle'" in caplog.text, "the log")


def test_our_client_sends_booleans_and_no_needless_space(url):
    with dlm.connect(url) as locks:
        assert locks.create_space("default", exclusive=0).name == "default"
        assert locks.spaces()
        assert (locks.failures(), locks.purge()) == ([], 0)
