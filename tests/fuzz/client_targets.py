"""Targets for what a client reads, and for the pages that it shares with its node."""

from __future__ import annotations

import contextlib
import pickle
import struct
from array import array
from types import SimpleNamespace

from msgpack import packb, unpackb

from dlm.errors import InvalidRequest
from dlm.protocol import idle_page
from dlm.protocol.labels import LEADER_HEAD
from dlm.protocol.modes import EX
from dlm.protocol.permits import Size
from dlm.recipes import counter, semaphore
from dlm.recipes.former_release import Membership, leader_in
from dlm.tooz_driver.encoding import Record
from tests.fuzz.freezing import frozen
from tests.fuzz.network_targets import ordered_messages
from tests.fuzz.target import Target
from tests.fuzz.traffic import ROOT, SECOND, USER, Cluster
from vsync.client.events import Message, View, messages_of
from vsync.core.core import Push, Reply
from vsync.errors import NotConnected, ProtocolError
from vsync.helpers import url
from vsync.ipc import handshake, lease_page
from vsync.ipc.framing import Decoder
from vsync.ipc.lease_page import LeasePage, LeasePageError, LeasePageReader
from vsync.ipc.remote.lease import Answer
from vsync.service import Credentials, SharedMemory
from vsync.services.groups import messages

WELCOME = {
    "session": 1, "node": {"id": 1, "name": "a", "incarnation": 1}, "cluster": "c", "lease_us": SECOND,
    "services": ["dlm"], "page": "page", "lineage": None, "version": "0.7.0",
}  # fmt: skip
GENERATION, DEADLINE = 3, 2 * SECOND


def _lease_page(path):
    """Return the bytes of a valid page, and of one without times. The clock stands still, so runs repeat."""
    lease_page.boot_us, lease_page.clock_id = lambda: SECOND, lambda: 7
    lease_page.host_clock_id = lambda: 0
    with contextlib.closing(LeasePage(path)) as page:
        page.write(GENERATION, DEADLINE)
        valid = path.read_bytes()
    return valid, valid[:40].ljust(len(valid), b"\0")


def _started(locks):
    cluster = Cluster(locks)
    for node in 1, 2, 3:
        cluster.start(node)
    cluster.run(5 * SECOND)
    return cluster


class Welcomes(Target):
    """The first frame that a client gets. The page that it names is looked for in the target's folder."""

    inputs, errors = 100_000, (ProtocolError,)

    def prepare(self):
        self.file("page").write_bytes(_lease_page(self.file("page"))[1])
        handshake.LeasePageReader = lambda name, *times: LeasePageReader(self.file(name), *times)
        self.seeds = [packb(["welcome", 1, WELCOME]), packb(["error", "busy", "no room"])]

    def take(self, data):
        decoder = Decoder()
        decoder.feed(len(data).to_bytes(4) + data)
        welcome, page = handshake.welcomed(decoder.next(), SECOND)
        if page is not None:
            with contextlib.closing(page), contextlib.suppress(LeasePageError):
                page.read()
        LEADER_HEAD.pack(1, welcome["node"]["id"], welcome["session"])
        assert type(welcome["node"]["name"]) is type(welcome["cluster"]) is str
        return True


class RemoteLeases(Target):
    """The frame with the lease of a remote session."""

    inputs, errors = 20_000, (ProtocolError,)

    def prepare(self):
        self.seeds = [packb(["lease", SECOND, GENERATION, SECOND, DEADLINE, DEADLINE])]

    def take(self, data):
        decoder = Decoder()
        decoder.feed(len(data).to_bytes(4) + data)
        answer = Answer.of(decoder.next())
        assert 0 <= answer.deadline <= answer.asked + answer.span
        return True


class Urls(Target):
    """The address of a daemon. Nothing is looked up, and nothing connects."""

    inputs, errors, msgpack_at = 20_000, (NotConnected,), None

    def prepare(self):
        self.seeds = [b"vsync://a.invalid:1,[::1],b?key=/k%20y&x", b"vsync:///run/s?a=b", b"unix:///s"]

    def take(self, data):
        for host, port in url.parse(data.decode(errors="surrogateescape")).hosts:
            assert host.encode("idna")
            assert 0 < port < 65536
        return True


class LeasePages(Target):
    """The words of a page, for a reader that has it open and for a new one. Damage makes no lease longer."""

    inputs, errors, msgpack_at = 40_000, (LeasePageError,), None

    def prepare(self):
        lease_page._TRIES, lease_page._PAUSES = 2, 0  # nobody writes meanwhile
        self.path = self.file("page")
        self.valid, old = _lease_page(self.path)
        self.seeds = [self.valid[:56], old[:56]]

    def take(self, data):
        self.path.write_bytes(self.valid)
        with self._reader() as reader, self.path.open("r+b", buffering=0) as file:
            file.write(data)
            generation, deadline = reader.read()
        assert generation != GENERATION or deadline <= DEADLINE or self._has_other_check_word(data)
        if len(data) < 40:
            self.path.write_bytes(data)
        with self._reader() as reader:
            return reader.read() != (0, 0)

    def _reader(self):
        return contextlib.closing(LeasePageReader(self.path, SECOND))

    def _has_other_check_word(self, data):
        """Version and check word can be changed so that they fit another deadline."""
        return data[8:16] != self.valid[8:16] or data[32:40] != self.valid[32:40]


class IdlePages(Target):
    """A client writes anything into the slots of its two cached locks. The first byte says what happens then.

    The client can harm only itself: it keeps a lock that it does not call idle, and its end frees the locks.
    """

    inputs, msgpack_at = 5_000, None
    CLIENT, WORDS = 3, struct.Struct("=6q")
    PLACES = 1, 2, 3, idle_page.SLOTS + 1, idle_page.SLOTS + 2, idle_page.SLOTS + 3
    CACHED = {"mode": EX, "cache": True, "blocking": True, "fences": 4}  # noqa: RUF012
    REQUESTS = (
        ("stats", {}), ("ls", {}), ("show", {"name": b"a"}), ("in_use", {"h": 1}), ("unlock", {"h": 2}),
        ("convert", {"h": 2, "mode": 3}), ("lock", {"h": 3, "name": b"c", **CACHED}),
        ("lock", {"h": idle_page.SLOTS + 1, "name": b"b", **CACHED}),
    )  # fmt: skip

    def prepare(self):
        cluster, page = _started(locks=True), SharedMemory()
        page.words = array("q", page.words)  # it can be pickled
        cluster.cores[1].open_session(self.CLIENT, Credentials(1, 0, 0, "program", page), cluster.now)
        cluster.request(2, "dlm", "lock", {"h": 9, "name": b"b", "mode": 0})  # this name is shared
        for h, name in (1, b"a"), (2, b"b"):
            cluster.request(1, "dlm", "lock", {"h": h, "name": name, **self.CACHED}, self.CLIENT)
            cluster.run(SECOND)
        assert idle_page.occupants(page) == [1, 2]
        assert [told.ok for told in cluster.told if type(told) is Reply] == [True] * 3
        self.start = frozen((cluster, page))
        states = (1, 2, 0, 1, 2, 0), (1, 2, 0, 0, -cluster.now << 11, 0), (2, 1, 1, -(2**63), 2, 1)
        self.seeds = [bytes([n]) + self.WORDS.pack(*each) for n in range(len(self.REQUESTS)) for each in states]

    def take(self, data):
        cluster, page = pickle.loads(self.start)
        for at, word in zip(self.PLACES, self.WORDS.unpack_from(data[1:] + bytes(48)), strict=True):
            page.words[at] = word
        idle = idle_page.is_idle(page, 1)
        cluster.request(1, "dlm", *self.REQUESTS[sum(data[:1]) % len(self.REQUESTS)], self.CLIENT)
        cluster.request(1, "dlm", "lock", {"h": 1, "name": b"a", "mode": EX}, USER)
        taken = self._grants(cluster, 1, steps=6)
        assert idle or not taken
        cluster.request(2, "dlm", "lock", {"h": 1, "name": b"b", "mode": EX}, USER)
        self._grants(cluster, 2, steps=8)
        cluster.cores[1].close_session(self.CLIENT, cluster.now)
        cluster.carry_out(1)
        assert self._grants(cluster, 2, steps=200)
        packb([told.data for told in cluster.told])
        assert not [event for event in cluster.events if "garbage" in event]
        return taken

    def _grants(self, cluster, count, steps):
        """True if the other programs have so many grants within these steps."""
        for _ in range(steps):
            if sum(type(told) is Reply and told.session == USER and told.ok for told in cluster.told) == count:
                return True
            cluster.step()
        return False


class ValueBlocks(Target):
    """The value block of a recipe, which any program may have written. The first byte chooses the recipe."""

    inputs, errors, msgpack_at = 600_000, (InvalidRequest,), None

    def prepare(self):
        permits = semaphore.Semaphore(None, "x", 2)
        readers = {
            Size(2, False).recorded(b""): lambda held: permits._mismatch(held.value),
            LEADER_HEAD.pack(1, 2, 3) + "wéb".encode(): leader_in,
            b"-12": lambda held: counter.Counter(None, "x")._number(held.value),
            Record(1, 2, 3, b"x").pack(): lambda held: Record.read(held.value),
        }
        self.readers = list(readers.values())
        self.seeds = [bytes([number]) + each for number, each in enumerate(readers)]

    def take(self, data):
        return bool(
            self.readers[sum(data[:1]) % len(self.readers)](SimpleNamespace(value=data[1:], value_valid=True))
        )


class GroupMessages(Target):
    """A message of node 2 about a process group. What node 1 pushes for it is read by a recipe and by a program."""

    inputs, errors, msgpack_at = 20_000, (ProtocolError,), 1

    def prepare(self):
        cluster = _started(locks=False)
        for node, session in (2, ROOT), (1, ROOT), (1, USER):
            cluster.request(node, "group", "join", {"group": "g", "changes": session == USER}, session)
        cluster.run(SECOND)
        self.origin, self.core = cluster.cores[2].me, frozen(cluster.cores[1])
        self.seeds = list({each[:5]: each for each in ordered_messages() if each[0] == messages.TAG}.values())

    def take(self, data):
        core = pickle.loads(self.core)
        core.groups.deliver(self.origin, core.stable, data, False, core.now)
        core.fire(core.now)
        outputs = core.take_outputs()
        for push in outputs:
            if type(push) is Push:
                self._read(push.kind, unpackb(packb(push.data)))
        return not any("garbage" in getattr(output, "name", "") for output in outputs)

    def _read(self, kind, data):
        Membership().on_push(kind, data)
        if kind == "view":
            View._from_dict({"members": [], **data})
        elif kind != "denied":
            found = messages_of(data) if kind == "messages" else [Message._from_dict(data)]
            assert all(type(message.data) is bytes for message in found)
