"""Targets for invitations, key stores, and what travels at the join port."""

from __future__ import annotations

import base64
import contextlib
import ssl
from dataclasses import replace
from random import Random

import msgpack
from cryptography import x509
from msgpack import packb

from tests.fuzz.mutation import BYTES, NUMBERS, ODD, TEXTS, at_each_place
from tests.fuzz.target import Target
from tests.vsync.key_stores import FULL, KEY, OTHER_KEY, PLAIN, STORED, WITH_AUTOPILOT, managed_list, standing
from vsync.cluster.keystore import folder, invitation, sealed, wishes
from vsync.cluster.keystore.autopilot import Autopilot, Identity
from vsync.cluster.keystore.contents import Invited, KeyStore
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.keystore.invitation import Invitation
from vsync.cluster.management import certificates, messages
from vsync.cluster.management.autopilot import greetings, rules
from vsync.cluster.management.autopilot.greetings import Former, Founder, Founding, Newcomer, Running, Verdict
from vsync.cluster.management.autopilot.seeker import Own, Pledge, Seeker
from vsync.cluster.management.invited_hosts import admit, time_text
from vsync.cluster.seeds import disk
from vsync.errors import ConfigError, RequestFailed, StateDirectoryError
from vsync.ipc.remote.key_changes import certificate_of, self_signed
from vsync.quorum.due_votes import next_vote
from vsync.quorum.node_changes import Change, Situation, changed
from vsync.types.node_list import NodeList

FOUNDING = Founding((b"1", b"2"), StoredNode("sim", 1, managed_list(1, 1), b"", WITH_AUTOPILOT))


def _swept(seeds):
    """Return these cases with an odd value at each place."""
    values = *NUMBERS, *TEXTS, *BYTES, *ODD
    cases = [packb(new) for each in seeds for odd in values for new in at_each_place(msgpack.unpackb(each), odd)]
    Random(0).shuffle(cases)
    return cases


class Invitations(Target):
    """A case is a text. If it begins as an array, it is what is behind the letters, and gets a right checksum."""

    inputs, errors = 100_000, (ConfigError,)
    SEVERAL = "the input contains several invitations; use one for each host"

    def prepare(self):
        row = b"1234", bytes(16), bytes(32), ("10.0.0.1:7410", "[::1]:7410")
        self.valid = Invitation(*row)
        word = self.valid.text()
        texts = word, f"vsync join '{word.upper()}' --dir a", f"{word[:40]}\n> {word[40:]}"
        self.seeds, self.sweep = [packb(row), *map(str.encode, texts)], _swept([packb(row)])

    def take(self, data):
        is_row = b"\x90" <= data[:1] <= b"\x9f"
        letters = base64.b32encode(data + invitation._checksum(data)) if is_row else b""
        try:
            found = Invitation.parse((b"vsync1" + letters if is_row else data).decode(errors="surrogateescape"))
        except ConfigError as error:
            if str(error) not in (invitation._NONE, invitation._DAMAGED, self.SEVERAL):
                raise AssertionError("the refusal may quote the invitation") from error
            raise
        assert Invitation.parse(found.text()) == found
        assert is_row or found == self.valid
        return True


class KeyStores(Target):
    """What is taken can be stored again, shown, and asked for the next vote."""

    inputs = 100_000

    def prepare(self):
        self.seeds = [PLAIN.packed, FULL.packed, WITH_AUTOPILOT.packed]
        self.sweep, self.nodes = _swept(self.seeds), replace(managed_list(1, 1, 0), added=(1, 1, 4))

    def take(self, data):
        try:
            store = KeyStore.unpack(data)
        except ValueError:
            return False
        assert KeyStore.unpack(store.packed) == store
        assert store.keys.fingerprints.key
        assert all(time_text(row.expires) for row in store.invitations)
        next_vote(self.nodes, store.due, (1, 2, 3), (1, 2, 3))
        return True


class StoredNodes(Target):
    """A case is a file. If it begins as an array, it gets the right beginning and checksum."""

    inputs, errors = 100_000, (ValueError,)

    def prepare(self):
        body = STORED.encode()[len(folder._MAGIC) : -sealed._SUM_BYTES]
        self.seeds, self.sweep = [body, STORED.encode()], _swept([body])

    def take(self, data):
        if b"\x90" <= data[:1] <= b"\x9f":
            data = folder._MAGIC + data + sealed._checksum(folder._MAGIC + data)
        stored = StoredNode.decode(data)
        assert StoredNode.decode(stored.encode()) == stored
        return bool(stored.own)


class SeedFiles(Target):
    """A case is what the files ``seeds`` and ``pledge`` have between their first line and their checksum."""

    inputs = 20_000

    def prepare(self):
        self.disk = disk.Disk(self.file("seeds").parent)
        seeds = ["a:7410"], KEY._secret, 3, 5000, True, "n", ["b:7410"]
        self.seeds = [packb(seeds), packb((b"1", FOUNDING.row, False)), packb((b"", None, True))]
        self.sweep = _swept(self.seeds)

    def take(self, data):
        for name, magic in ("seeds", wishes._MAGIC), ("pledge", disk._MAGIC):
            (self.disk.path / name).write_bytes(magic + data + sealed._checksum(magic + data))
        taken = []
        for read in lambda: wishes.Wishes.read(self.disk.path), self.disk.read_pledge:
            with contextlib.suppress(StateDirectoryError):
                taken.append(read())
        for pledge in (each for each in taken if isinstance(each, Pledge) and each.founding):
            assert pledge.founding.node_of(pledge.host).own
        return bool(taken)


class Greetings(Target):
    """A case is the reply to ``hello``. A new host and a committed one must be able to decide on it."""

    inputs, errors = 50_000, (ValueError, RequestFailed)

    def prepare(self):
        founder = Founder(b"1", "n1", ("10.0.0.1:7410",), 2)
        valid = Newcomer("t", founder, FOUNDING.hosts, FOUNDING), Running("t", b"c", Identity(1, 1), Verdict.LISTED)
        self.seeds = [messages.encode_reply(greetings.encode(each)) for each in (*valid, Former())]
        self.sweep = _swept(self.seeds)
        self.own = Own("sim", "t", "n2", ("10.0.0.2:7410",), Autopilot(KEY, 2))

    def take(self, data):
        answers = {"10.0.0.1:7410": greetings.decode(messages.decode_reply("hello", data))}
        for pledge in Pledge(b"2"), Pledge(b"2", FOUNDING):
            try:
                Seeker(pledge, None, lambda: b"new", lambda: PLAIN).decide(self.own, answers, {})
            except ValueError as error:
                raise AssertionError("the seeker fails") from error
        return True


class JoinRequests(Target):
    """Each secret counts as right. The other members must be able to read what ``join`` or ``enter`` changes."""

    inputs, errors = 100_000, (RequestFailed,)

    def prepare(self):
        host = {"number": b"new", "host": b"h", "name": "d", "addresses": ["d:1"], "was": 0, "cluster": b""}
        valid = [("join", host), ("join", host | {"number": b"again", "was": 3, "cluster": "name"}), ("state", {})]
        valid += [(verb, {"digest": FULL.digest, "node": 1}) for verb in ("get", "fetch")]
        valid += [("standing", {}), ("leave", {"node": 3, "added": 1})]
        valid += [("move", {"node": 3, "added": 1, "after": bytes(8), "addresses": ["a:1", "b:1", "c:1"]})]
        seeker = {"host": b"h", "was": (3, 1)}
        entry = seeker | {"name": "d", "addresses": ["d:1"], "cluster": PLAIN.cluster}
        valid += [("hello", seeker), ("enter", entry), ("enter_without_vote", entry)]
        assert {verb for verb, _ in valid} == set(messages.SHAPES)
        self.seeds = [messages.Request(verb, bytes(16), args).encode() for verb, args in valid]
        self.sweep, self.nodes = _swept(self.seeds), managed_list(1, 1, 1)
        self.store = replace(PLAIN, invitations=(Invited(b"new", 1), Invited(b"again", 1, replaces=3)))
        self.store = replace(self.store, autopilot=WITH_AUTOPILOT.autopilot)
        assert all(map(self.take, self.seeds))

    def take(self, data):
        request = messages.Request.decode(data)
        if request.verb == "hello":
            rules.verdict(self.nodes, self.store, request.args["host"], Identity(*request.args["was"]))
        if decide := {"join": admit, "enter": rules.enter}.get(request.verb):
            store, beside = decide(standing(self.nodes, 3), self.store, "name", request.args, 0)
            assert KeyStore.unpack(store.packed) == store
            change = Change.of(["key_store", store.digest, [1, 2], msgpack.unpackb(packb(beside.row))])
            NodeList.unpack(changed(self.nodes, change, Situation((1, 2))).packed)
        return True


class JoinReplies(Target):
    """A case is read as the reply to each verb."""

    inputs = 100_000

    def prepare(self):
        valid = (
            {"stored": b"stored", "transport": {"transport": "udp", "mtu": 0}}, {"store": b"store"}, {},
            {"view": "1.1", "digest": FULL.digest, "has_state": True, "has_disk": True}
            | {"keys": [KEY.fingerprint], "key_list": ""},
            RequestFailed("refused", "why"),
        )  # fmt: skip
        self.seeds = list(map(messages.encode_reply, valid))
        self.sweep = _swept(self.seeds)

    def take(self, data):
        return any([self._is_result(verb, data) for verb in messages.SHAPES])  # noqa: C419 - each verb gets it

    def _is_result(self, verb, data):
        try:
            result = messages.decode_reply(verb, data)
        except RequestFailed as error:
            code, text = error.code, str(error)
        else:
            assert verb == "hello" or result.keys() >= messages.SHAPES[verb][1].keys()
            return True
        assert type(code) is type(text) is str
        return False


class JoinCertificates(Target):
    """No certificate gets the cluster's pin without its public key."""

    inputs, msgpack_at = 100_000, None

    def prepare(self):
        x509.random_serial_number = lambda: 1  # runs repeat; each target has a process of its own
        names = {KEY: f"vsync 1 {KEY.fingerprint}", OTHER_KEY: f"vsync 9 {OTHER_KEY.fingerprint}"}
        roster = certificates.Roster("ab", 3, ((1, 0), (2, 3)))
        pems = [self_signed(certificates._private(key), name, roster.uri) for key, name in names.items()]
        self.seeds = [ssl.PEM_cert_to_DER_cert(certificate_of(pem)) for pem in pems]
        self.pin, self.public = certificates.pin_of(KEY), certificates._private(KEY).public_key().public_bytes_raw()
        assert [certificates.pin_shown(each) == self.pin for each in self.seeds] == [True, False]
        assert [certificates.is_ahead(each, 5, KEY) for each in self.seeds] == [False, True]
        assert certificates.roster_shown(self.seeds[0]) == roster

    def take(self, data):
        pin = certificates.pin_shown(data)
        assert pin != self.pin or self.public in data
        assert type(certificates.is_ahead(data, 5, KEY)) is bool
        assert isinstance(certificates.roster_shown(data), certificates.Roster | None)
        return bool(pin)
