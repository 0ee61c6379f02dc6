"""A change of the cluster key between two transports, and frames that are replayed, forged or late."""

from __future__ import annotations

import contextlib
import errno
import itertools
import select
import socket

import pytest

from tests.vsync.transport.connections import closing, configuration, turn, until
from tests.vsync.transport.ports import free_ports
from tests.vsync.transport.seals import KEY as OLD
from tests.vsync.transport.seals import LANE, give, opener, sealer
from tests.vsync.transport.seals import OTHER as NEW
from vsync.errors import ConfigError, TransportError
from vsync.helpers.clock import boot_us
from vsync.transport.cluster_key import Keys, obstacle
from vsync.transport.config import TransportConfig
from vsync.transport.factory import open_transport
from vsync.transport.udp_encryption import AuthenticationFailed
from vsync.types.views import Member
from vsync.wire.frames import FrameType, cluster_tag, encode_header

STEPS = [Keys(OLD), Keys(OLD, next_key=NEW), Keys(NEW, previous_key=OLD), Keys(NEW)]
both_kinds = pytest.mark.parametrize("kind", ["zmq", "udp"])
numbers = itertools.count()


def opened(kind, node, step, *addresses):
    keys = STEPS[step]
    options = TransportConfig(kind, keys.key, next_key=keys.next_key, previous_key=keys.previous_key)
    return open_transport(configuration(node, *addresses), options, boot_us())


@contextlib.contextmanager
def pair(kind, steps=(0, 0), links=1):
    ports = free_ports(2 * links)
    a, b = (opened(kind, node, step, ports[:links], ports[links:]) for node, step in enumerate(steps, 1))
    with closing(a, b):
        talk(a, b)
        yield a, b


def exchange(a, b, frame):
    """Return which of the two have received the frame."""
    a.send((2,), frame)
    b.send((1,), frame)
    return {index for index, frames in enumerate(turn(a, b)) if frame in frames}


def talk(a, b):
    frame, heard = b"VS%d" % next(numbers), set()
    until(lambda: heard.update(exchange(a, b, frame)) or len(heard) == 2)
    until(lambda: a.status()["keys"] == b.status()["keys"], a, b)


@both_kinds
@pytest.mark.parametrize("links", [1, 2])
@pytest.mark.long
def test_frames_pass_at_every_step_there_and_back_and_no_node_seems_dead(kind, links):
    with pair(kind, links=links) as (a, b):
        for step, one in itertools.product((1, 2, 3, 2, 1, 0), (a, b)):
            one.change_keys(STEPS[step])
            talk(a, b)
            assert one.status()["key"] == STEPS[step].key.fingerprint
            assert a.take_gone() == b.take_gone() == []


@both_kinds
@pytest.mark.parametrize(("step", "says"), [(1, "n2 does not accept key"), (2, "n2 still uses key")])
def test_a_step_that_comes_too_early_changes_nothing(kind, step, says):
    with pair(kind, (step, step - 1)) as (a, b):
        before = a.status()["keys"]
        with pytest.raises(ConfigError, match=says):
            a.change_keys(STEPS[step + 1])
        with pytest.raises(ConfigError, match="cannot be turned on or off"):
            a.change_keys(Keys(), force=True)
        talk(a, b)
        assert a.status()["keys"] == before


def test_beside_a_node_that_does_not_tell_its_keys_one_can_only_be_added():
    steps = itertools.pairwise(keys.fingerprints for keys in STEPS)
    assert [bool(obstacle(before, after, None)) for before, after in steps] == [False, True, True]


@both_kinds
@pytest.mark.long
def test_the_old_key_is_worthless_on_connections_that_were_open(kind):
    with pair(kind) as (a, b):
        for keys in STEPS[1:]:
            a.change_keys(keys, force=True)

        def refused():
            assert not exchange(a, b, b"VSafter")
            return all(one.counters["auth_failures"] > 3 for one in (a, b))

        until(lambda: a.counters["auth_failures"] and b.counters["auth_failures"], a, b)
        assert not exchange(a, b, b"VSafter")
        until(refused)
        b.change_keys(STEPS[3], force=True)
        talk(a, b)


def test_without_a_free_descriptor_the_keys_stay(monkeypatch):
    def dup(_):
        raise OSError(errno.EMFILE, "Too many open files")

    with pair("zmq", (1, 1)) as (a, b):
        with monkeypatch.context() as patch:
            patch.setattr("os.dup", dup)
            with pytest.raises(TransportError, match="Too many open files"):
                a.change_keys(STEPS[2])
        talk(a, b)
        assert a.status()["key"] == OLD.fingerprint


def test_no_datagram_gets_in_twice_and_no_nonce_repeats_whatever_the_keys_do():
    sender, receiver, recorded = sealer(), opener(), []
    for step in (0, 1, 2, 3, 2, 1, 0):
        sender.use(STEPS[step].key)
        receiver.accept(STEPS[step].accepted)
        assert not any(give(receiver, datagram) for datagram in recorded)
        recorded.append(sender.seal(b"x", LANE))
        assert give(receiver, recorded[-1]) == (1, b"x")


def test_a_late_datagram_of_the_old_key_counts_only_until_the_last_step():
    sender, receiver = sealer(), opener()
    late, too_late = sender.seal(b"late", LANE), sender.seal(b"too late", LANE)
    receiver.accept(STEPS[2].accepted)
    assert give(receiver, late) == (1, b"late")
    receiver.accept(STEPS[3].accepted)
    with pytest.raises(AuthenticationFailed):
        give(receiver, too_late)


def test_two_starts_with_one_incarnation_cannot_be_replayed_in_turn():
    receiver, recorded = opener(), [sealer(salt=salt).seal(b"x", LANE) for salt in (1, 2)]
    assert all(give(receiver, datagram) for datagram in recorded)
    assert not any(give(receiver, datagram) for datagram in recorded)


def test_a_forged_older_incarnation_is_refused_and_causes_no_answer():
    receiver = opener()
    give(receiver, sealer(life=5).seal(b"x", LANE))
    with pytest.raises(AuthenticationFailed):
        give(receiver, sealer(NEW, life=4).seal(b"x", LANE))
    assert not receiver.outdated


def test_refused_datagrams_do_not_keep_the_loop(monkeypatch):
    monkeypatch.setattr("vsync.transport.udp.READS", 10)
    ports = free_ports(1)
    with closing(a := opened("udp", 1, 0, ports)), socket.socket(type=socket.SOCK_DGRAM) as stranger:
        for _ in range(30):
            stranger.sendto(b"noise", ("127.0.0.1", ports[0]))
        a.receive()
        assert a.counters["auth_failures"] <= 10
        until(lambda: a.counters["auth_failures"] >= 30, a)


def test_a_recorded_connection_cannot_be_played_again_not_even_after_a_restart():
    one, two, tap = free_ports(3)
    recorded = bytearray()
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", tap)))
        a, b = opened("zmq", 1, 0, [one], [tap]), opened("zmq", 2, 0, [one], [two])
        stack.enter_context(closing(a, b))
        ends = []

        def passed():
            if select.select([server], [], [], 0)[0]:  # also after a handshake that took too long
                ends[:] = server.accept()[0], socket.create_connection(("127.0.0.1", two))
                for end in ends:
                    stack.enter_context(end)
                recorded.clear()
            for source, sink in itertools.permutations(ends, 2):
                with contextlib.suppress(OSError):
                    sink.sendall(data := source.recv(1 << 16, socket.MSG_DONTWAIT))
                    recorded.extend(data if source is ends[0] else b"")
            return 1 in exchange(a, b, b"VSsecret")

        until(passed)
    assert b"secret" not in recorded
    for step in range(len(STEPS)):
        b = opened("zmq", 2, step, [one], [two])
        with closing(b), socket.create_connection(("127.0.0.1", two)) as again:
            again.sendall(recorded)
            until(lambda b=b: b.counters["auth_failures"], b)
            assert b.counters["frames_received"] == 0


def test_after_a_restart_the_ring_gets_no_datagram_from_before_it():
    one, two = free_ports(2)
    header = encode_header(FrameType.JOIN, cluster_tag("test"), Member(1, 1))
    with closing(a := opened("udp", 1, 0, [one], [two])), socket.socket(type=socket.SOCK_DGRAM) as sender:
        recorded, frames = [a._wrap(2, header + b"old") for _ in range(2)], []
        with closing(b := opened("udp", 2, 0, [one], [two])):
            for index, datagram in enumerate(recorded):  # before the challenge is answered, and after it
                sender.sendto(datagram, ("127.0.0.1", two))
                new = header + b"new%d" % index
                until(lambda new=new: a.send((2,), new) or frames.extend(turn(a, b)[1]) or new in frames)
            assert header + b"old" not in frames
            assert b.counters["frames_unproven"] >= 2
