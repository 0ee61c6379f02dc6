"""Targets for what comes from programs and from files."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import pickle
import socket
import zlib
from random import Random
from types import SimpleNamespace

import msgpack
from msgpack import packb

from dlm.table.copies import recording
from dlm.table.copies.saved_table import SavedTable, table_pieces
from tests.fuzz.mutation import BYTES, NUMBERS, ODD, TEXTS, at_each_place
from tests.fuzz.target import Target
from tests.fuzz.traffic import KEEPING, LAST_REQUESTS, MANAGING, NAME, REQUESTS, ROOT, USER, Cluster, story
from vsync.core import flight_recorder
from vsync.core.core import Push, Reply
from vsync.core.saved_state import Stamp, content_of, file_pieces
from vsync.errors import ConfigError, ProtocolError, RecordingError, SnapshotError, StateDirectoryError
from vsync.formats.state_files import names_in_replicas
from vsync.ipc import server
from vsync.ipc.channel import Channel
from vsync.ipc.framing import Decoder, encode
from vsync.replicas import importing
from vsync.replicas.importing import Imported
from vsync.ring.state_record import StateRecord
from vsync.runtime.storage import state_directory
from vsync.runtime.storage.record_file import SLOT
from vsync.runtime.storage.state_directory import StateDirectory
from vsync.testing.replay import Divergence, rerun
from vsync.transport import cluster_key


def items_of(data):
    """Return the items of a case that is an array; none if it is something else."""
    try:
        items = msgpack.unpackb(data, strict_map_key=False)
        packb(items)
    except (ValueError, TypeError):
        return []
    return items if type(items) is list else []


class _Channel(Channel):
    lease_deadline = _transmit = _release = None


class IpcFrames(Target):
    """The bytes on a socket, cut in two, as a program reads them."""

    inputs, errors, msgpack_at = 1_600_000, (ProtocolError,), None

    def prepare(self):
        valid = [1, True, {}], [2, False, {"code": "a", "message": "b"}], [0, "dlm", "lost", 1], ["error", "a", "b"]
        self.seeds = [encode(frame) for frame in valid]
        self.channel = _Channel()

    def take(self, data):
        decoder, whole = Decoder(), False
        for part in data[:5], data[5:]:
            decoder.feed(part)
            while decoder.has_frame():
                self.channel._handle(decoder.next())
                whole = True
        return whole


class IpcServer(Target):
    """A greeting and requests, on the socket of a server of this target. The target is the server's host."""

    inputs, errors = 30_000, (ProtocolError,)

    def prepare(self):
        self.seeds = [packb([["vsync", 1, {"name": "x", "pid": 1}], [1, "node", "status", {"a": 1}]])]
        self.new_session = itertools.count(1).__next__
        self.session_opened = self.session_request = self.session_closed = self.session_reply = lambda *args: None
        self.session_hung_up, self.releasing = self.session_closed, ()
        server.time, server.boot_us = SimpleNamespace(monotonic=float), int  # clocks stand still: runs repeat
        self.server = server.Server(self.folder / "socket", self.folder, self)

    def take(self, data):
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
            client.connect(str(self.server.path))
            client.sendall(b"".join(map(encode, items_of(data))) or data)
            client.shutdown(socket.SHUT_WR)
            while True:
                self.server.turn()
                with contextlib.suppress(BlockingIOError):
                    return b"error" not in client.recv(4096)


class Requests(Target):
    """Requests to the services of one node. What it sends for them must make sense to the other node."""

    inputs = 40_000
    #: Arguments that would not fit into a case.
    LARGE = (("<deep>", msgpack.unpackb(b"\x91" * 1010 + b"\0")), ("<long>", "\0" * 600_000))

    def prepare(self):
        valid = *REQUESTS, *KEEPING, *MANAGING, *LAST_REQUESTS
        self.seeds = [packb([[who, *each]]) for each in valid for who in (ROOT, USER)]
        self.sweep = [
            packb([[ROOT, service, verb, changed]])
            for service, verb, args in valid
            for value in (*NUMBERS, *TEXTS, *BYTES, *ODD, *dict(self.LARGE))
            for changed in at_each_place(args, value)
        ]
        Random(0).shuffle(self.sweep)  # a short run gets some of each verb

    def take(self, data):
        requests = [each for each in items_of(data)[:4] if self._reaches_a_service(each)]
        if not requests:
            return False
        adopts = any(verb == "key_store" for _, _, verb, _ in requests)
        cluster = pickle.loads(story().complete if adopts else story().prepared)
        for session, service, verb, args in requests:
            cluster.request(1, service, verb, self.enlarged(args), ROOT if session % 2 else USER)
        if cluster.told and not any(getattr(told, "ok", True) for told in cluster.told):
            packb([told.data for told in cluster.told])
            return False
        for _ in range(8):
            cluster.step()
        packb([told.data for told in cluster.told])
        assert not [event for event in cluster.events if "garbage" in event or event == "bad_frame"]
        StateRecord.decode(cluster.disk[1])
        return True

    @classmethod
    def enlarged(cls, value, depth=3):
        if depth and type(value) is dict:
            return {key: cls.enlarged(each, depth - 1) for key, each in value.items()}
        if depth and type(value) is list:
            return [cls.enlarged(each, depth - 1) for each in value]
        return dict(cls.LARGE).get(value, value) if type(value) is str else value

    def _reaches_a_service(self, request):
        match request:
            case [int(), str(), str(), dict(args)]:
                return all(type(key) is str for key in args)
        return False


class StateRecords(Target):
    """A node starts with some of the records that are taken."""

    inputs = 200_000

    def prepare(self):
        self.seeds = list(story().records)

    def take(self, data):
        try:
            StateRecord.decode(data)
        except ValueError:
            return False
        if zlib.crc32(data) % 8 == 0:  # a start is slow
            cluster = Cluster(locks=False)
            cluster.disk[1] = data
            cluster.start(1)
            cluster.cores[1].fire(cluster.now * 2)
        return True


class SavedTables(Target):
    """A case is a file without its hash, which is added. A node takes it as far as its commit entry."""

    inputs, errors, msgpack_at = 100_000, (ValueError,), None
    stamp = Stamp(NAME, 7, 1, 9)

    def prepare(self):
        table = pickle.loads(story().prepared).cores[1].by_name["dlm"].table
        self.seeds = [b"".join(list(file_pieces(self.stamp, table_pieces(table, 5)))[:-1])]

    def take(self, data):
        content = content_of(data + hashlib.blake2b(data, digest_size=16).digest(), self.stamp)
        return bool(SavedTable(content).summary.encode())


class StateFiles(Target):
    """The first byte chooses a file, and whether the rest is its beginning or a body with a right checksum."""

    inputs, errors, msgpack_at = 30_000, (StateDirectoryError,), 1
    PLACES = ("incarnation", 0), ("leases", 0), ("written", 0), ("record", 0), ("record", SLOT)

    def prepare(self):
        state_directory.wall_us = lambda: 1000  # runs repeat; each target has a process of its own
        with contextlib.closing(StateDirectory(self.folder, NAME, 1)) as state:
            state.former_lease(80)
            for record in b"first", b"second", b"last":
                state.write(record)
        self.files = {name: (self.folder / name).read_bytes() for name, _ in self.PLACES}
        self.seeds = [bytes([n]) + self.files[name][at : at + 540] for n, (name, at) in enumerate(self.PLACES)]
        self.seeds += [bytes([5 + n]) + self.seeds[n][17:] for n in (0, 1, 2)]

    def take(self, data):
        sealed, place = divmod(sum(data[:1]) % 8, 5)
        (name, at), new = self.PLACES[place], data[1:]
        old = self.files[name]
        if sealed:
            new = old[:8] + len(new).to_bytes(4) + zlib.crc32(new).to_bytes(4) + new
        elif name == "record":
            new = old[:at] + new + old[at + len(new) :]
        for each, content in (self.files | {name: new}).items():
            (self.folder / each).write_bytes(content)
        with contextlib.closing(StateDirectory(self.folder, NAME, 1)) as state:
            assert state.former_lease(50) == 80 or sealed
            assert state.incarnation > 1000 or sealed or new == self.files["written"]  # looks like an older copy
            assert state.record == b"last"
        return True


class ReplicaSnapshots(Target):
    """A case is the head of a snapshot with a right checksum or, after a zero byte, a whole file."""

    inputs, errors = 30_000, (SnapshotError,)

    def prepare(self):
        self.sample = sample = b"".join(importing.exported("orders", "shop", (12, 1, 5), 1, [b"s"], [[b"w"]]))
        self.seeds = [sample[37 : 37 + int.from_bytes(sample[29:37])], packb(("orders", "", None)), b"\0" + sample]

    def take(self, data):
        body, path = len(data).to_bytes(8) + data + b"state", self.folder / "snapshot"
        sealed = self.sample[:29] + body + hashlib.sha256(self.sample[:25] + body).digest()
        path.write_bytes(data[1:] if data[:1] == b"\0" else sealed)
        file = importing.read(str(path), with_state=True)
        if file is not None and file.position is not None:
            packb((file.rank, Imported.of(str(path), file).queued))
        return file is not None


class ReplicaRecords(Target):
    inputs, errors = 100_000, (ValueError,)

    def prepare(self):
        record = "g", (12, 1, 5), (12, 1, 9), [2, 3], [2], ((12, 1, 5), b"claim", (12, 1, 7), [2])
        first = 1, [("g", 0)], 12, (), [record]
        self.seeds = [packb(first), packb((2, *first[1:], [("h", 1)]))]

    def take(self, data):
        assert all(type(name) is str for name in names_in_replicas(data))
        return True


class KeyFiles(Target):
    inputs, errors, msgpack_at = 100_000, (ConfigError,), None

    def prepare(self):
        self.seeds = [cluster_key.ClusterKey(bytes(32)).text().encode()]

    def take(self, data):
        return bool(cluster_key._parse(self.folder, data))


class FlightRecordings(Target):
    """A case is the objects of a file, which gets a right checksum, and is replayed."""

    inputs, errors = 20_000, (RecordingError, Divergence)

    def prepare(self):
        cluster, recorder = Cluster(locks=False), flight_recorder.Recorder(1 << 20)
        cluster.start(1, recorder)
        cluster.run(1)
        self.magic, *objects, _ = recorder.take().chunks(reason="asked", wall_us=2, boot_us=1)
        self.seeds = [msgpack.Packer().pack_array_header(len(objects)) + b"".join(objects)]

    def take(self, data):
        body = self.magic + (b"".join(map(packb, items_of(data))) or data)
        checksum = hashlib.blake2b(body, digest_size=flight_recorder.DIGEST_BYTES).digest()
        rerun(flight_recorder.Recording.read(body + checksum, "file"), "file")
        return True


class LockRecordings(Target):
    """A case is the rows of a file, which get right checksums, or its bytes. It is replayed."""

    inputs, errors = 40_000, (RecordingError,)

    def prepare(self):
        told = story().cluster.told
        head, table = [each.data for each in told if type(each) is Reply][:2]
        pushed = [each.data for each in told if type(each) is Push and each.kind == "record"]
        begin, end = [("head", head), ("table", table)], [("mark", 1, 1), ("end", 1, "", "")]
        rows = *pushed[:3], next(row for row in pushed if row[0] == "view"), *end
        self.seeds = [*(packb([*begin, row]) for row in rows), b"".join(map(recording.frame, begin))]

    def take(self, data):
        body = b"".join(map(recording.frame, items_of(data))) or data
        replay = recording.Replay(recording.read(recording.header() + body, "file")[0], "file")
        replay.run()
        return not replay.problems
