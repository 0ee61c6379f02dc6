"""Greetings survive the wire, and anything else is rejected."""

import msgpack
import pytest

from vsync.cluster.keystore.autopilot import Autopilot, Identity
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.autopilot.greetings import (
    Former,
    Founder,
    Founding,
    Newcomer,
    Running,
    Verdict,
    decode,
    encode,
    terms_of,
)
from vsync.transport.cluster_key import ClusterKey, Keys
from vsync.types.node_list import NodeList, Peer

NODES = NodeList.of_file([Peer(1, "a", ("10.0.0.1:7410",)), Peer(2, "b", ("10.0.0.2:7410",))])
STORE = KeyStore(1, b"cluster", Keys(ClusterKey.generate()), "", autopilot=Autopilot(ClusterKey.generate(), 2))
FOUNDING = Founding((b"a", b"b"), StoredNode("c", 1, NODES, b"", STORE))
FOUNDER = Founder(b"a", "a", ("10.0.0.1:7410",), 2)


def sent(reply):
    return msgpack.unpackb(msgpack.packb(reply), use_list=False)


@pytest.mark.parametrize(
    "greeting",
    [
        Former(),
        Newcomer("terms", FOUNDER, (), None),
        Newcomer("terms", FOUNDER, FOUNDING.hosts, FOUNDING),
        Newcomer("terms", FOUNDER, (), None, ("[fd00::1]:7410",)),
        Newcomer("terms", FOUNDER, (), None, no_vote=True),
        Running("terms", b"cluster", Identity(2, 7), Verdict.REMOVED, NODES),
        *(Running("terms", b"cluster", Identity(2, 7), verdict) for verdict in Verdict),
    ],
)
def test_a_greeting_survives_the_wire(greeting):
    assert decode(sent(encode(greeting))) == greeting


def test_the_rows_are_those_that_the_last_release_reads():
    running, newcomer = ("terms", b"cluster", (2, 7), "removed"), ("terms", FOUNDER, (), None)
    assert sent(encode(Running(*running[:3], Verdict.REMOVED, NODES)))["running"] == running
    assert sent(encode(Newcomer(*newcomer, ("[fd00::1]:7410",))))["newcomer"] == newcomer


OPTIONS = {"list": None, "aliases": (), "voters": 0, "no_vote": False}  #: valid, so that each case has one fault
BAD = {
    "empty": {},
    "an unknown kind": {"stranger": True},
    "too short": {"running": ("terms", b"cluster", (1, 0))},
    "an unknown verdict": {"running": ("terms", b"cluster", (1, 0), "perhaps")},
    "a damaged node list": {"running": ("terms", b"cluster", (1, 0), "listed"), "list": NODES.packed[:-1]},
    "aliases that are no texts": {"newcomer": ("terms", FOUNDER, (), None), "aliases": (1,)},
    "a negative number": {"newcomer": ("terms", FOUNDER._replace(expect=-1), (), None)},
    "no address": {"newcomer": ("terms", FOUNDER._replace(addresses=()), (), None)},
    "a damaged proposal": {"newcomer": ("terms", FOUNDER, (), (FOUNDING.hosts, FOUNDING.row[1][:-1]))},
    "fewer hosts than nodes": {"newcomer": ("terms", FOUNDER, (), ((b"a",), FOUNDING.row[1]))},
}


@pytest.mark.parametrize("case", BAD)
def test_a_bad_greeting_is_rejected(case):
    with pytest.raises(ValueError):
        decode(sent(OPTIONS | BAD[case]))


def test_each_founder_gets_its_own_node_and_the_same_key_store():
    nodes = [FOUNDING.node_of(host) for host in FOUNDING.hosts]
    assert [(node.own.name, node.store) for node in nodes] == [("a", STORE), ("b", STORE)]
    assert FOUNDING.cluster == b"cluster"


def test_terms_differ_in_each_part():
    parts = [("a", "udp", 0), ("b", "udp", 0), ("a", "zmq", 0), ("a", "udp", 1400)]
    assert len({terms_of(*each) for each in parts}) == len(parts)
