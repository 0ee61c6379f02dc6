"""Targets for the service that stores replicated states. Whatever it takes, its nodes can start again."""

from __future__ import annotations

import pickle
import zlib
from functools import cache
from random import Random

from msgpack import packb

from tests.fuzz.freezing import frozen
from tests.fuzz.local_targets import Requests, items_of
from tests.fuzz.mutation import BYTES, NUMBERS, ODD, TEXTS, at_each_place
from tests.fuzz.target import Target
from tests.fuzz.traffic import ROOT, SECOND, USER, Cluster, config
from vsync.core.core import Core, Reply
from vsync.service import Credentials
from vsync.services.states import messages
from vsync.services.states.catalog import TAIL_BYTES, Catalog
from vsync.services.states.excerpts import Excerpt, Frozen, digest_of
from vsync.services.states.messages import NOWHERE, Message
from vsync.services.states.transfer import EXCERPT, INDEX, ROWS
from vsync.store.blocks import ReadBlock
from vsync.store.copies import Copy
from vsync.store.store import WriteRows
from vsync.wire.frames import HEADER_SIZE, FrameType
from vsync.wire.store_frames import Answer, Fetch, Part, Question, encode_state_frame


class Stored(Cluster):
    """Each start has a new disk. Those of the nodes in ``deaf`` get no frames about states."""

    def __init__(self):
        super().__init__(locks=False)
        self.blocks, self.deaf = {}, ()

    def start(self, node):
        core = self.cores[node] = Core(config(node), self.now, [], self.disk.get(node), 0)
        core.restore_copies({"states": Copy()})
        core.start(self.now)
        for session, uid in (ROOT, 0), (USER, 1000):
            core.open_session(session, Credentials(100 + session, uid, uid, "program"), self.now)
        self.carry_out(node)

    def receive(self, node, frame):
        if node not in self.deaf or frame[3] != FrameType.STATE:
            super().receive(node, frame)

    def carry_out(self, node):
        core = self.cores[node]
        while core.outputs:
            jobs = [each for each in core.outputs if type(each) in (WriteRows, ReadBlock)]
            super().carry_out(node)
            for job in jobs:
                if type(job) is ReadBlock:
                    core.block_read(job.key, self.blocks.get((node, job.key)), self.now)
                else:
                    self.blocks |= {(node, key): data for key, data in job.blocks.items()}
                    core.rows_written(job.store, "", self.now)

    def ask(self, service, verb, session=ROOT, **args):
        self.told.clear()
        self.request(1, service, verb, args, session)
        self.run(SECOND // 10)
        (reply,) = (each for each in self.told if type(each) is Reply)
        assert reply.ok, reply
        self.told.clear()
        return reply.data

    def follow(self, name):
        for session in ROOT, USER:
            self.ask("states", "follow", session, group=name, writer=bytes([session]))


@cache
def prepared():
    """Return a frozen cluster. Its state "d" has two checkpoints, a log and an upload, and "n" its first upload."""
    cluster = Stored()
    for node in 1, 2, 3:
        cluster.start(node)
    cluster.run(5 * SECOND)
    for name in "dn":
        for session in ROOT, USER:
            cluster.ask("group", "join", session, group=name)
        cluster.follow(name)

    def upload(name, upload):
        cluster.ask("states", "claim", group=name, upload=upload, permissions=0o666)
        cluster.ask("states", "piece", group=name, upload=upload, number=0, data=b"saved")

    upload("n", b"u")
    upload("d", b"1")
    cluster.ask("states", "begin", group="d", upload=b"1", pieces=1, extra=0, version=0, since=NOWHERE)
    cluster.follow("d")
    for serial, size in (1, TAIL_BYTES), (2, 1):
        cluster.ask("states", "write", group="d", serial=serial, seen=0, version=0, writes=[bytes(size)])
    upload("d", b"2")
    cluster.ask("states", "seal", group="d", upload=b"2", pieces=1, base=1)
    upload("d", b"u")
    return frozen(cluster)


def valid_requests():
    catalog = pickle.loads(prepared()).cores[1].states.log.catalog
    generation, upload = list(catalog.states["d"].generation), {"upload": b"u"}
    history = {"generation": generation, "reloads": 0, "index": 1, "avoid": b"2", "permissions": 0o666}
    begin = {"pieces": 1, "extra": 0, "version": 1, "since": [0, 0, 0], "resumed": True, "imported": True}
    begin |= {"continues": "1.5:7", "replaces": [generation, 2], "owner": [1, 2], "permissions": 0o600}
    arguments = {
        "follow": {"writer": b"w", "files": [1], "used": [["fuzz", [1, 1, 1]]], **history},
        "block": {"key": next(key for key in catalog.block_keys() if catalog.has_block("d", key))},
        "write": {"serial": 3, "seen": 2, "version": 1, "writes": [b"w"], "shrinks": False, "saved": False},
        "verdict": {"index": 2, "seen": 2, "raised": [0], "text": "KeyError"},
        "claim": {"upload": b"v", "permissions": 0o600, "owner": [1, 2]},
        "set_access": {"permissions": 0o666, "owner": [1, 2]},
        "set_limits": {"settings": {"states.state_mb": 5, "states.user_states": 1}},
        "abandon": upload,
        "piece": {"number": 1, "data": b"d", "first": False, **upload},
        "seal": {"pieces": 1, "base": 2, **upload},
        "begin": begin | upload,
        "resume": {"seen": [[generation, 2, 1, 0, [[2, b"writer", 1]]]]},
        "ls": {"after": ""},
        "delete": {"generation": generation},
        **{verb: {} for verb in ("sync", "discard", "accept_loss", "limits")},
    }
    return [(verb, {"group": name, **args}) for verb, args in arguments.items() for name in "dn"]


def is_sound(core):
    """Fail unless the node could start with its rows. Return False if it has dropped something as garbage."""
    packb(core.status())
    Catalog(core.states.log.copy.rows())
    return not any(getattr(each, "name", "") in ("states.garbage", "bad_frame") for each in core.take_outputs())


class StateRequests(Target):
    """What a node sends for the requests of its programs makes sense to the other nodes."""

    inputs = 30_000

    def prepare(self):
        valid = valid_requests()
        self.seeds = [packb([[who, *each]]) for each in valid for who in (ROOT, USER)]
        self.sweep = [
            packb([[ROOT, verb, changed]])
            for verb, args in valid
            for value in (*NUMBERS, *TEXTS, *BYTES, *ODD, *dict(Requests.LARGE))
            for changed in at_each_place(args, value)
        ]
        Random(0).shuffle(self.sweep)

    def take(self, data):
        cluster = pickle.loads(prepared())
        for request in items_of(data)[:4]:
            match request:
                case [int(session), str(verb), dict(args)] if all(type(key) is str for key in args):
                    cluster.request(1, "states", verb, Requests.enlarged(args), ROOT if session % 2 else USER)
        for _ in range(60):
            if not (cluster.told and all(not getattr(told, "ok", True) for told in cluster.told)):
                cluster.step()
        packb([told.data for told in cluster.told])
        assert not [event for event in cluster.events if "garbage" in event or event == "bad_frame"]
        assert is_sound(cluster.cores[1])
        return any(getattr(told, "ok", False) for told in cluster.told)


class StateMessages(Target):
    """An ordered message of node 2 reaches node 1."""

    inputs, msgpack_at = 40_000, 1

    def prepare(self):
        cluster = pickle.loads(prepared())
        core, access = cluster.cores[1], (0, 0, 0o600)
        self.origin, self.core = cluster.cores[2].me, frozen(core)
        place = core.states.log.catalog.states["d"].generation
        fields = {
            messages.WRITE: (place, b"w", 1, 2, 0, [b"w"]), messages.VERDICT: (place, 2, 2, [0], "KeyError"),
            messages.CLAIM: (place, 0, b"v", b"u", (2, 1), access), messages.PIECE: (b"u", 1, b"d"),
            messages.SEAL: (b"u", 1, 2), messages.BEGIN: (b"u", 1, 0, 0, place, True, True, "1.5:7"),
            messages.RESUME: (place, place), messages.DISCARD: (b"2",), messages.DELETE: (place, place, True),
            messages.ACCEPT: (core.states.log.catalog.whole_since,), messages.MARKS: ([("d", place)], True),
            messages.SET_LIMITS: ([("state_mb", 5)],),
            messages.REPLACE: ((place, 2), access, b"u", 1, 0, 0, place, True, True, ""),
            messages.WITH_SEEN: ([(place, 2, 1, 0, [(2, b"writer", 1)])], messages.RESUME, (place, place)),
        }  # fmt: skip
        self.seeds = [
            Message(core.view.id, 1, kind, name, fields[kind]).encode() for kind in fields for name in "dn"
        ]

    def take(self, data):
        core = pickle.loads(self.core)
        core.states.deliver(self.origin, core.stable, data, False, core.now)
        core.fire(core.now)
        return is_sound(core)


def part_of(key, whole):
    return Part(key, zlib.crc32(whole), len(whole), 0, len(whole), whole)


class StateFrames(Target):
    """A frame of node 2 reaches a node that has the states, and one that is fetching them."""

    inputs, msgpack_at = 40_000, 0

    def prepare(self):
        cluster = pickle.loads(prepared())
        cluster.deaf = (3,)
        cluster.start(3)
        cluster.run(5 * SECOND)
        donor, newcomer = cluster.cores[2], cluster.cores[3].states.log
        assert (newcomer.view.id, newcomer.is_current) == (donor.view.id, False)
        self.header, self.view = donor.engine.headers[FrameType.STATE], donor.view.id
        self.cores = frozen((cluster.cores[1], cluster.cores[3]))
        self.rows = packb((1, sorted(donor.states.log.copy.rows().items())))
        key = donor.states.log.catalog.block_keys()[0]
        snapshot = Frozen(donor.states.log.catalog, 1)
        list(snapshot.make_index())
        self.index, self.excerpt = snapshot.index[0], Excerpt.of(donor.states.log.catalog, "d").encode()
        fetches = [Fetch(each, 0, 1) for each in (ROWS, INDEX, EXCERPT + digest_of(self.excerpt), key)]
        bodies = Question(1), Answer(1, 1), *fetches, part_of(INDEX, self.index)
        self.seeds = [encode_state_frame(self.header, self.view, body)[HEADER_SIZE:] for body in bodies]

    def take(self, data):
        cores = pickle.loads(self.cores)
        for core in cores:
            core.receive(self.header + data, core.now)
        return all([is_sound(core) for core in cores])  # noqa: C419 - it checks both


class StateCatalogs(Target):
    """A case is something that a node fetches, which gets a right checksum: all rows, an index or an excerpt."""

    inputs = 40_000

    def prepare(self):
        self.frames = frames = StateFrames(self.folder)
        self.seeds = [frames.rows, frames.index, frames.excerpt]

    def take(self, data):
        index = packb((1, (None, None), [("d", digest_of(data), len(data))]))
        excerpt = [part_of(INDEX, index), part_of(EXCERPT + digest_of(data), data)]
        return any([self.is_taken(parts) for parts in ([part_of(ROWS, data)], [part_of(INDEX, data)], excerpt)])  # noqa: C419

    def is_taken(self, parts):
        frames = self.frames
        _, core = pickle.loads(frames.cores)
        core.states.log.fetcher.fetch(parts[0].key, 1, core.now)
        for part in parts:
            core.receive(encode_state_frame(frames.header, frames.view, part), core.now)
        return is_sound(core)
