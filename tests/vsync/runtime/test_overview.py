"""What nodes know of each other by notices, and how it is shown. The clock is virtual."""

from __future__ import annotations

from functools import partial
from itertools import permutations

import pytest

from tests.vsync.some_facts import FACTS
from vsync.cli import render
from vsync.runtime.overview import Overview
from vsync.services.status import VIEWS, ViewHistory
from vsync.transport.node_facts import FactExchange, decode_facts, encode_facts
from vsync.types.views import ClusterConfig, Member, Peer, QuorumResult, RingId, View

SECOND = 1_000_000


class Hosts:
    """They tell each other every second, and are seen from the first one. ``cut``: senders and receivers."""

    def __init__(self, ids=(1, 2, 3), name="host"):
        self.config = ClusterConfig("prod", ids[0], tuple(Peer(n, f"{name}{n}", ("h:1",)) for n in ids))
        self.now, self.cut, self.members, self.left, self.sent = 100 * SECOND, set(), list(ids), {}, 0
        self.other, self.ahead = {n: {} for n in ids}, dict.fromkeys(ids, 0)
        self.at = {n: FactExchange(7, n) for n in ids}
        for node, exchange in self.at.items():
            exchange.own = partial(self.facts, node)
        self.run(2)

    def facts(self, node, now):
        hears = [n for n in self.at if self.at[node].hears(n, now)]
        times = {"uptime_us": now - SECOND, "wall_us": (1 << 50) + now + self.ahead[node]}
        return FACTS | times | {"hears": hears, "members": self.members} | self.other[node]

    def run(self, seconds):
        for _ in range(seconds):
            self.now += SECOND
            for node, exchange in self.at.items():
                for to, frame in exchange.notices(self.at.keys() - {node}, self.now):
                    self.sent += 1
                    assert (node, to) in self.cut or self.at[to].take(frame, self.at.keys() - {to}, self.now)

    def lose_3(self, cut, cause="silent"):
        self.cut, self.members, self.left = set(cut), [1, 2], {3: (self.now + 1, cause)}

    def status(self):
        me = self.config.node
        seen = Overview(self.config, self.at[me], self.facts(me, self.now), self.left, 0, self.now)
        transport = {"links": [{"link": 0}, {"link": 1}]}
        return {"facts": list(seen.rows.values()), "absent": seen.absent(()), "transport": transport}

    def lines(self):
        return list(render.troubles(self.status()))

    def marks(self):
        return ["".join(line.split()[2:]) for line in render.matrix(self.status())[2:]]


OFF = [pair for pair in permutations((1, 2, 3), 2) if 3 in pair]


def test_a_healthy_cluster_has_no_line_and_passes_nothing_on():
    hosts = Hosts()
    hosts.sent = 0
    hosts.run(1)
    assert (hosts.lines(), hosts.marks(), hosts.sent) == ([], [".++", "+.+", "++."], 6)


@pytest.mark.parametrize(
    ("cut", "text", "marks"),
    [
        (OFF, "not heard for 6 s", [".+X", "+.X", "??."]),
        ([(1, 3), (3, 1)], "running, but it and host1 do not hear each other", [".+X", "+.+", "X+."]),
        ([(2, 3), (3, 2)], "running, but it and host2 do not hear each other", [".++", "+.X", "+X."]),
        ([(1, 3)], "running, but does not hear host1", [".++", "+.+", "X+."]),
        ([(3, 1)], "running, but is not heard by host1", [".+X", "+.+", "++."]),
    ],
)
def test_each_direction_is_known_also_of_a_node_outside_the_ring(cut, text, marks):
    hosts = Hosts()
    hosts.lose_3(cut)
    hosts.run(6)
    assert (hosts.lines(), hosts.marks()) == ([f"Absent  host3, {text}"], marks)
    hosts.cut.clear()
    hosts.run(2)
    assert hosts.lines() == ["Absent  host3, running, but has not joined yet"]


def test_the_facts_of_a_node_that_has_just_fallen_silent_are_not_shown():
    hosts = Hosts()
    hosts.lose_3(OFF)
    hosts.run(1)
    assert (hosts.lines(), hosts.marks()[2]) == (["Absent  host3, not heard for 1.0 s"], "??.")


def test_a_goodbye_does_not_explain_a_later_silence():
    hosts = Hosts()
    hosts.lose_3(OFF, "left")
    hosts.run(5)
    assert hosts.lines() == ["Absent  host3, left gracefully 5 s ago"]
    hosts.cut, hosts.other[3] = set(), {"incarnation": 2}
    hosts.run(1)
    hosts.cut = set(OFF)
    hosts.run(5)
    assert hosts.lines() == ["Absent  host3, not heard for 5 s"]


def test_a_goodbye_does_not_explain_the_crash_of_the_next_process():
    """That process joins and dies before its first notice."""
    hosts = Hosts()
    hosts.other[3] = {"ended": "left"}
    hosts.run(1)
    hosts.at[1].installed({3: FACTS["incarnation"] + 1})
    hosts.at[1].installed({})
    hosts.lose_3(OFF, "died")
    hosts.run(5)
    (line,) = hosts.lines()
    assert line.startswith("Absent  host3, its process seems to have exited")


def test_a_notice_that_has_waited_is_old_and_moves_no_clock():
    hosts = Hosts()
    frame = encode_facts(7, 2, 2, 0, hosts.facts(2, hosts.now + SECOND))
    hosts.now += 60 * SECOND
    assert hosts.at[1].take(frame, {2, 3}, hosts.now)
    row = hosts.status()["facts"][1]
    assert (row["age_us"], row["fresh"], row["clock_offset_us"]) == (59 * SECOND, False, 0)


def test_a_second_process_does_not_speak_for_a_member():
    hosts = Hosts()
    hosts.at[1].members = {2: 1}
    hosts.at[1].take(encode_facts(7, 2, 2, 0, FACTS | {"incarnation": 9}), {2, 3}, hosts.now + 1)
    assert hosts.status()["facts"][1]["incarnation"] == 1


def test_troubles_of_a_host_are_shown_while_they_last():
    hosts = Hosts()
    hosts.ahead[3] = 3600 * SECOND
    hosts.other[1] = {"links_down": [(3, 1)]}
    hosts.other[2] = {"links_down": [(3, 1)], "disk": FACTS["disk"] | {"state": "full", "free_bytes": 0}}
    hosts.other[3] = {"links_down": [(1, 1), (2, 1)], "descriptors": {"open": 990, "limit": 1024, "short": True}}
    hosts.run(1)
    assert hosts.lines() == [
        "Link    1 is down between host3 and host1, host2",
        "Disk    host2: the disk of its state directory is full, 0 bytes are free",
        "Limit   host3 uses 990 of 1024 file descriptors",
        "Clock   host3 is 60 min ahead of this host",
    ]
    assert hosts.marks() == [".+~", "+.~", "~~."]
    hosts.ahead[3], hosts.other = 0, {1: {}, 2: {}, 3: {}}
    hosts.run(1)
    assert hosts.lines() == []


@pytest.mark.parametrize(("ids", "lines"), [(range(1, 17), 18), (range(70_000, 70_016), 18), (range(1, 18), 37)])
def test_the_matrix_fits_80_columns(ids, lines):
    matrix = render.matrix(Hosts(ids, "x" * 50).status())
    assert (len(matrix), max(map(len, matrix))) == (lines, 80)


def test_notices_of_later_releases_are_read_and_nonsense_is_not():
    assert decode_facts(7, encode_facts(7, 2, 2, 0, FACTS | {"new": 1}))[3].keys() == FACTS.keys()
    assert decode_facts(8, encode_facts(7, 2, 2, 0, FACTS)) is None
    assert decode_facts(7, encode_facts(7, 2, 2, 0, FACTS)[:-1]) is None
    assert decode_facts(7, encode_facts(7, 2, 2, 0, FACTS | {"uptime_us": "long"})) is None


def test_the_history_says_why_and_is_bounded():
    history, config = ViewHistory(), Hosts().config

    def add(incarnations, reason, joined=()):
        members = tuple(Member(node, each) for node, each in enumerate(incarnations, 1))
        history.add(View(RingId(1, 1), members, joined, (), QuorumResult(True), False, reason, {}), config, 0)
        return history.rows(0)[-1]["text"]

    assert add([1], "") == "this node started"
    assert add([1, 1, 1], "another ring was found") == "host2, host3 joined"
    assert add([1, 2], "a member left (node 3)") == "host3 left gracefully; host2 restarted"
    assert add([1, 2], "token lost", (Member(2, 2),)) == "host2 rejoined after a separation"
    assert add([1], "token lost") == "host2 left: not heard by all members"
    for _ in range(VIEWS):
        assert add([1], "token lost") == "the ring's token was lost; the members are the same"
    assert len(history.rows(0)) == VIEWS
