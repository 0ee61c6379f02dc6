"""Targets for what comes from other nodes."""

from __future__ import annotations

import pickle
from dataclasses import replace
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

from msgpack import packb

from dlm.table import messages
from dlm.table.copies.catch_up import CatchUpReceiver, CatchUpSender
from dlm.table.copies.lease import LeaseReport
from dlm.table.copies.surviving_state import StateSummary
from dlm.table.messages import Kind
from dlm.table.snapshot import Damage
from dlm.table.table import Table
from tests.fuzz.freezing import frozen
from tests.fuzz.mutation import flipped, mutated
from tests.fuzz.target import Target
from tests.fuzz.traffic import NAME, SECOND, config, story
from tests.vsync.some_facts import FACTS
from vsync.cli import render
from vsync.core.commit_entry import decode_payload
from vsync.errors import FrameError
from vsync.ring.state_record import StateRecord
from vsync.runtime.overview import Overview
from vsync.transport import redundant, udp, udp_pieces
from vsync.transport.bundles import BUNDLE_MAGIC, encode_bundle
from vsync.transport.cluster_key import ClusterKey, Fingerprints, Keys, encode_notice
from vsync.transport.config import TransportConfig
from vsync.transport.corosync.transport import Envelopes
from vsync.transport.link_monitor import LinkTiming
from vsync.transport.node_facts import FactExchange, encode_facts
from vsync.transport.udp_encryption import Decryptor, Encryptor
from vsync.types.manual_membership import Proposal, Word
from vsync.types.node_list import ADOPTING, NodeList
from vsync.types.settings import Settings
from vsync.types.views import Member, RingId
from vsync.wire import call_frame, frames, membership_frames, store_frames
from vsync.wire.frames import HEADER_SIZE, FrameType, PacketFlag

TAG = frames.cluster_tag(NAME)
RING = RingId(1, 1)
DATA_BODY = len(frames.encode_data(bytes(HEADER_SIZE), RING, frames.Packet(1, 1, 0, b"")))


def _messages(packet):
    is_forwarded = packet.flags & PacketFlag.FORWARDED
    return frames.unpack_forwarded(packet.body)[2] if is_forwarded else frames.decode_messages(packet.body)


def _forward(frame):
    return frames.unpack_forwarded(frames.decode_forward(frame, frames.claimed_sender(frame))[2])


def _data(frame):
    packet = frames.decode_data(frame)[1]
    found = _messages(packet)
    return [frames.decode_packet(each) for each in found] if packet.flags & PacketFlag.ENCAPSULATED else found


DECODERS = {
    FrameType.DATA: _data,
    FrameType.TOKEN: frames.decode_token,
    FrameType.HOLD_CANCEL: frames.decode_hold_cancel,
    FrameType.JOIN: membership_frames.decode_join,
    FrameType.COMMIT: membership_frames.decode_commit,
    FrameType.MERGE_DETECT: membership_frames.decode_merge_detect,
    FrameType.NODE_LIST: membership_frames.decode_node_list,
    FrameType.PATHS: membership_frames.decode_paths,
    FrameType.CALL: call_frame.decode_call,
    FrameType.RECEIPT: frames.decode_receipt,
    FrameType.FORWARD: _forward,
    FrameType.REPORT: store_frames.decode_report,
    FrameType.STATE: store_frames.decode_state_frame,
}


def ordered_messages() -> list[bytes]:
    """Return the messages of the story, and some that it has no occasion for."""
    packets = [frames.decode_data(frame)[1] for frame in story().frames if frame[3] == FrameType.DATA]
    partial = PacketFlag.ENCAPSULATED | PacketFlag.MORE | PacketFlag.LAST
    found = [message for packet in packets if not packet.flags & partial for message in _messages(packet)]
    rare = {
        Kind.CLEARED: (3, SECOND, "*", 1, "root", 5), Kind.FENCE_TRIED: (3, SECOND, 1, 1, "no", False),
        Kind.PIN: (b"\0a", True, 0, 1, 1), Kind.STOP: (*RING, True, True, False),
        Kind.BATCH: ([messages.encode(Kind.KEEP, RING, serial, (b"\0a", 1, 1, 0, 0, None)) for serial in (1, 2)],),
        Kind.ARRIVE: (b"\0a/barrier", 1, 2, False, b"\0\0\0\2\0", 7, "p", 0, *RING),
        Kind.REFILL_SOME: (b"\0a", 1, 192), Kind.COUNT: (b"\0a/counter", 1, -2, 0, 1000, False, 9, *RING),
        Kind.INSTALL: (1, ((b"\0a", b"\x92\x01\xc4\x01v"), (b"\0b", None)), False, *RING, (bytes(8),) * 2),
        Kind.PERMIT: (b"\0a/permits", 1, 2, False, 7, "p", 3 << 41, *RING, bytes(16)),
        Kind.LOOK: ((b"\0a",),), Kind.CHECK: (*RING, 0, 1), Kind.VOTE: (*RING, 0, None), Kind.YIELD: (b"\0a", 1),
        Kind.REFILL: (b"\0a", 1), Kind.GIVE_BACK: (((b"\0a", 1),),), Kind.SPACE_ANSWER: ("wéb", 1, False),
        Kind.CATCH_UP: (*RING, 0, 1, b""), Kind.CANCEL_ALL: (1, 0, ((b"\0b", 2),)),
        Kind.IN_USE: (b"\0a", 1, 1, 0, 0, None), Kind.END: (1, ((b"\0a", 1),)),
        Kind.SPACE_RELEASE: ("wéb", 1, 1, 0), Kind.SPACE_RELEASE_IN_VIEW: ("wéb", 1, 1, 0, *RING),
        Kind.SPACE_SET: ("wéb", 1, 1, (None, 1, True, None)),
        Kind.SPACE_SET_IN_VIEW: ("wéb", 1, 1, (None, 1, True, None), *RING),
    }  # fmt: skip
    return [*found, *(messages.encode(kind, RING, 1, body) for kind, body in rare.items())]


class Frames(Target):
    inputs, errors, msgpack_at = 2_400_000, (FrameError,), HEADER_SIZE

    def prepare(self):
        self.seeds = list({(frame[3], len(frame) // 16): frame for frame in story().frames}.values())
        engine = story().cluster.cores[1].engine
        paths = membership_frames.PathsFrame(engine.info, {engine.me: (1, engine.ring.member_set)})
        self.seeds.append(membership_frames.encode_paths(engine.headers[FrameType.PATHS], paths))
        nodes = frozenset(engine.ring.by_node)
        grades = dict.fromkeys(nodes, call_frame.Grade(5, 14, 2))
        objections = dict.fromkeys(nodes, call_frame.Objection(8_000_000, 2, call_frame.Symptom.SLOW))
        for is_answer in (False, True):
            call = call_frame.Call(engine.info, 1, 7, 3, nodes, nodes, grades, objections, True, True, is_answer)
            self.seeds.append(call_frame.encode_call(engine.headers[FrameType.CALL], call, 0))
        receipt = frames.Receipt(engine.ring.id, 1, 2)
        self.seeds.append(frames.encode_receipt(engine.headers[FrameType.RECEIPT], receipt))
        body = frames.pack_forwarded(engine.me.node, 3, [b"\x01a", b"\x01b"])
        self.seeds.append(frames.encode_forward(engine.headers[FrameType.FORWARD], engine.ring.id, 48, body))
        report = store_frames.Report(0x1701, *engine.ring.id, 9, 8, True, False, "disk I/O error")
        self.seeds.append(store_frames.encode_report(engine.headers[FrameType.REPORT], report))
        part = store_frames.Part(b"key", 1, 9, 0, 9, b"data")
        self.seeds.append(store_frames.encode_state_frame(engine.headers[FrameType.STATE], engine.ring.id, part))

    def take(self, data):
        frames.claimed_sender(data)
        DECODERS[frames.decode_header(data, TAG)[0]](data)
        return True


class Datagrams(Target):
    """With a key, nothing is taken but what was sealed. Nothing is taken twice."""

    inputs, errors, msgpack_at = 600_000, (FrameError,), None

    def prepare(self):
        self.key = ClusterKey(bytes(32))
        self.seeds = [Encryptor(key, 2, 5, 7, 1).seal(b"frame", b"\0") for key in (self.key, None)]

    def take(self, data):
        key = self.key if data[:2] == self.seeds[0][:2] else None
        decryptor = Decryptor(key, 1, frozenset({2, 3}))
        opened = decryptor.open(data)
        assert opened is None or key is None or data == self.seeds[0]
        assert decryptor.open(data) is None
        return opened is not None


class Pieces(Target):
    """A series of pieces, each behind its length. A frame consists of pieces that came, and few frames wait."""

    inputs, errors, msgpack_at = 100_000, (FrameError,), None

    def prepare(self):
        split = [udp_pieces.split(b"a large frame", number, 20) for number in range(6)]
        series = split[0], split[0][::-1] * 2, [piece for row in zip(*split, strict=True) for piece in row]
        self.seeds = [b"".join(bytes([len(piece)]) + piece for piece in each) for each in series]

    def take(self, data):
        reassembler, rest, completed = udp_pieces.Reassembler(), data, 0
        while rest:
            piece, rest = rest[1 : 1 + rest[0]], rest[1 + rest[0] :]
            completed += len(reassembler.add(b"process", piece) or b"")
            assert completed + reassembler.stored_bytes < len(data) - len(rest)
            assert len(reassembler._frames) <= udp_pieces.MAX_INCOMPLETE
        return bool(completed)


class CorosyncMessages(Target):
    """What is in a sealed message through corosync. No frame passes before its sender has answered a challenge."""

    inputs, errors = 100_000, (FrameError,)

    def prepare(self):
        self.key = ClusterKey(bytes(32))
        self.seeds = [packb([[[1, 3], frame], [[3], b"token"]]) for frame in (b"packet", b"V?1234", b"V!1234")]

    def take(self, data):
        sent, sender = [], Encryptor(self.key, 2, 0, 7, 0)
        envelopes = Envelopes(Keys(self.key), 1, lambda *each: sent.append(each), lambda node: None)
        assert not envelopes.open(2, sender.seal(data, b"\0"), 0)
        envelopes.open(2, sender.seal(packb([[[1], b"V!" + sent[-1][1][2:]]]), b"\0"), 0)
        assert all(type(frame) is bytes for frame in envelopes.open(2, sender.seal(data, b"\0"), 0))
        return True


class _Links(redundant.RedundantLinks):
    SINGLE = REDUNDANT = LinkTiming()

    def _put(self, node, link, wire):
        self.sent = wire
        return True


_Links.__abstractmethods__ = frozenset()  # it has no sockets


class LinkFrames(Target):
    """Pings, their replies, bundles and notices of keys and facts, of both transports."""

    inputs, msgpack_at = 1_300_000, None

    def prepare(self):
        self.links, peer = _Links(config(1), (), Keys(), ()), _Links(config(2), (), Keys(), ())
        self.links._routes = Mock(answered=lambda *args: None)
        self.seeds = [peer._put_link_frame(1, 0, kind) and peer.sent for kind in range(1, 7)]
        self.seeds.append(encode_bundle([b"packet", b"token"]))
        self.seeds.append(encode_notice(TAG, 2, Fingerprints("01020304")))
        self.seeds.append(encode_facts(TAG, 2, 3, 9, FACTS))

    def take(self, data):
        self.links.counters["link_frames_bad"] = 0
        (self.links._unbundle if data[:2] == BUNDLE_MAGIC else self.links._link_frame)(data)
        return not self.links.counters["link_frames_bad"]


class FactNotices(Target):
    """What is taken can be passed on, sent to a client, and shown."""

    inputs, msgpack_at = 200_000, len(encode_facts(TAG, 2, 2, 0, {})) - 1

    def prepare(self):
        odd = {"ended": "failed"}, {"links_down": [(1, 0)]}, {"disk": FACTS["disk"] | {"state": "hung"}}
        self.seeds = [encode_facts(TAG, 2, about, 9, FACTS | more) for about in (2, 3) for more in ({}, *odd)]

    def take(self, data):
        exchange, now = FactExchange(TAG, 1), 9 * SECOND
        exchange.own = lambda now: FACTS
        exchange.take(encode_facts(TAG, 2, 2, 0, FACTS | {"uptime_us": 0}), {2, 3}, now - SECOND)
        if not exchange.take(data, {2, 3}, now):
            return False
        list(exchange.notices({2, 3}, now))
        seen = Overview(config(1), exchange, FACTS, {}, 0, now)
        status = {"facts": list(seen.rows.values()), "absent": seen.absent(()), "transport": {"links": []}}
        return bool(packb([status, *render.troubles(status), *render.matrix(status)]))


class _Udp(udp.UdpTransport):
    """It has no sockets."""

    def _start(self):
        self._challenge = 7

    def _peer_addresses(self):
        return ()

    def _put(self, node, link, wire):
        return True


class UdpFrames(Target):
    """What is in a sealed datagram. The first byte says whether its sender has answered the challenge."""

    inputs, msgpack_at = 100_000, None

    def prepare(self):
        self.key = ClusterKey(bytes(32))
        self.udp = _Udp(config(1), TransportConfig("udp", self.key), 1)
        self.udp._routes = Mock(answered=lambda *args: None)
        self.endpoint = udp.Endpoint(SimpleNamespace(recvfrom=self._receive), 0, 0, "peer", 2)
        links = LinkFrames(self.folder)
        links.links._put_link_frame(2, 0, redundant._PONG, self.udp._challenge)
        self.answer = links.links.sent
        valid = *links.seeds, self.answer, udp._OUTDATED.pack(redundant.LINK_MAGIC, 9), story().frames[0]
        valid += (*udp_pieces.split(story().frames[0], 1, 1000), *udp_pieces.split(self.answer, 2, 30))
        self.seeds = [bytes([proven]) + each for proven in (0, 1) for each in valid]

    def take(self, data):
        self.udp._decryptor, self.udp._raises_left = Decryptor(self.key, 1, frozenset({2})), 1
        self.udp._reassemblers.clear()
        self.udp._life, sender = (1, 1, 1), Encryptor(self.key, 2, 5, 7, 1)
        for frame in [self.answer] * (sum(data[:1]) % 2) + [data[1:]]:
            self.udp.counters["link_frames_bad"] = self.udp.counters["frames_unproven"] = 0
            self.datagrams = [sender.seal(frame, b"\0")]
            self.udp._drain(self.endpoint, [])
        self.udp._wrap(2, self.answer)  # it can still send
        return not self.udp.counters["link_frames_bad"] + self.udp.counters["frames_unproven"]

    def _receive(self, size):
        if not self.datagrams:
            raise BlockingIOError
        return self.datagrams.pop(), None


class Announcements(Target):
    """What members write into the commit token. The first byte chooses the decoder."""

    inputs, msgpack_at = 1_000_000, 1

    def prepare(self):
        core = story().cluster.cores[1]
        valid = core._commit_entry(), core.by_name["dlm"].announce(), packb((5, 6)), core.config._settings.encode()
        valid += (Proposal(Word(2, (1, 2)), (3,)).encode(),)
        self.seeds = [bytes([number]) + each for number, each in enumerate(valid)]
        self.decoders = decode_payload, StateSummary.decode, LeaseReport.decode, Settings.decode, Proposal.decode
        self.silence = None, (0, {}), StateSummary()

    def take(self, data):
        return self.decoders[sum(data[:1]) % 5](data[1:]) not in self.silence


class NodeLists(Target):
    inputs, errors = 300_000, (ValueError,)

    def prepare(self):
        self.seeds = [story().cluster.cores[1].node_list.packed, NodeList.of_file(config(1).peers).packed]
        self.seeds.append(story().cluster.cores[1].node_list.under_policy(manual=True).packed)
        self.seeds += [replace(NodeList.unpack(self.seeds[0]), key_store=each).packed for each in (b"", ADOPTING)]

    def take(self, data):
        assert NodeList.unpack(data).packed == data
        return True


class LockMessages(Target):
    inputs, errors, msgpack_at = 1_000_000, (ValueError,), 1

    def prepare(self):
        self.seeds = [each for each in ordered_messages() if each[0] == messages.TAG]

    def take(self, data):
        for key in messages.keys_of(messages.decode(data)):
            assert type(key) is bytes
        return True


class CatchUp(Target):
    inputs, errors = 200_000, (ValueError,)

    def prepare(self):
        held = [(Member(1, 1), messages.Message(Kind.YIELD, RING, 1, (b"\0a", 1)))]
        self.seeds = [messages.decode(each).body[-1] for each in CatchUpSender(RING, 1, held * 2, held).due()]

    def take(self, data):
        piece = messages.Message(Kind.CATCH_UP, RING, 0, (*RING, 0, 1, data))
        for part in CatchUpReceiver(RING, 2).on_piece(piece):
            assert all(type(origin.node) is int for origin, _ in part)
        return True


class Snapshots(Target):
    """A case is the stream behind the head of an array, so that its values can be changed."""

    inputs, errors = 100_000, (Damage,)

    def prepare(self):
        tables = [each.cores[1].by_name["dlm"].table for each in (pickle.loads(story().prepared), story().cluster)]
        self.digests = [table.digest() for table in tables]
        self.seeds = [bytes([0x90 + len(table.names) + 2]) + table.encode() for table in tables]

    def take(self, data):
        assert Table.decode(0, data[1:], 0).digest() in self.digests
        return True


class Deliveries(Target):
    """An ordered message of node 2 reaches the services of node 1. One of the lock service gets the next serial."""

    inputs, msgpack_at = 40_000, 1

    def prepare(self):
        self.seeds = list({(each[:3], len(each)): each for each in ordered_messages()}.values())
        cluster = pickle.loads(story().prepared)
        self.origin, self.core = cluster.cores[2].me, frozen(cluster.cores[1])
        self.sender = cluster.cores[1].by_name["dlm"].table.members[2]

    def take(self, data):
        core = pickle.loads(self.core)
        service = core._by_tag.get(data[0]) if data else None
        if service is None:
            return False
        service.deliver(self.origin, core.stable, self._next(data), False, core.now)
        core.fire(core.now)
        packb(core.status())
        return not any("garbage" in getattr(output, "name", "") for output in core.take_outputs())

    def _next(self, data):
        try:
            kind, _, _, body = messages.decode(data if data[0] == messages.TAG else b"")
        except ValueError:
            return data
        return messages.encode(kind, self.sender.ring, self.sender.serial + 1, body)


class Engine(Target):
    """Three nodes go on from a moment of the story, and frames between them are changed.

    The first byte of a case is the moment. Then three bytes say what happens to each frame. An input is one changed
    frame; the valid ones in between are not counted.
    """

    inputs, msgpack_at = 1_000_000, None
    FRAMES = 48
    AFTERWARDS = 12  #: steps without a change, in which the last ones take effect

    def prepare(self):
        self.moments = story(locks=False).moments
        self.seeds = [bytes([at]) + Random(at).randbytes(3 * self.FRAMES) for at in range(len(self.moments))]

    def begin(self, moment):
        return pickle.loads(self.moments[moment % len(self.moments)])

    def run(self, data):
        cluster = self.begin(sum(data[:1]))
        for at in range(1, min(len(data), 3 * self.FRAMES), 3):
            if not cluster.under_way:
                cluster.fire()
            if cluster.under_way:
                self._pass_on(cluster, data[at], Random(int.from_bytes(data[at : at + 3])))
        for _ in range(self.AFTERWARDS):
            cluster.step()
        for core in cluster.cores.values():
            packb(core.status())
        for record in cluster.disk.values():
            StateRecord.decode(record)  # the node could start again

    def _pass_on(self, cluster, how, dice):
        node, frame = cluster.under_way.popleft()
        if node not in cluster.cores:
            return
        start = DATA_BODY if frame[3] == FrameType.DATA else HEADER_SIZE
        counters = cluster.cores[node].engine.counters
        for _ in range(how % 4):
            before = _drops(counters)
            cluster.receive(node, mutated(frame, start, dice) if dice.random() < 0.8 else flipped(frame, dice))
            self.counts["dropped" if _drops(counters) > before else "taken"] += 1
        if how < 240:  # otherwise it is lost
            cluster.receive(node, frame)


def _drops(counters):
    return sum(counters.get(f"rx_{what}", 0) for what in ("bad_frames", "msg_dropped", "token_dropped"))
