"""Three stores that exchange their reports by hand."""

from __future__ import annotations

import pytest

from tests.vsync.store_views import FORMER, KEY, LAST, NEW, PRESENT, view_of
from vsync.errors import FrameError
from vsync.store.copies import Copy, Stamp
from vsync.store.store import LISTEN_US, REPAIR_US, STALL_US, Store
from vsync.types.views import ClusterConfig, Member, Peer, RingId
from vsync.wire.frames import HEADER_SIZE, pack
from vsync.wire.store_frames import Report, decode_report, encode_report

PEERS = tuple(Peer(n, name, (f"127.0.0.1:{7000 + n}",), 1) for n, name in enumerate("abc", 1))


class Node:
    def __init__(self, nodes, number):
        self.nodes, self.me, self.config = nodes, Member(number, 1), ClusterConfig("stores", number, PEERS)
        self.now, self.writes, self.sent, self.is_heard = 0, [], [], True
        self.store = Store("facts", KEY)
        self.store.attach(self, Copy())
        self.store.installed(view_of(NEW, NEW, NEW))

    def write_rows(self, write):
        self.writes.append(write)

    def send_report(self, to, report):
        self.sent += to
        for number in to if self.is_heard else ():
            self.nodes[number - 1].store.receive(self.me, report)

    def stores(self, position, view=PRESENT):
        self.store.write(Stamp(view, position), {}, {})
        self.store.written("")


@pytest.fixture
def nodes():
    found = []
    found += [Node(found, number) for number in (1, 2, 3)]
    return found


def test_a_quorum_confirms_what_all_of_it_has_stored(nodes):
    a, b, c = nodes
    c.store.listen()
    a.stores(7)
    assert c.store.confirmed == 0
    b.stores(5)
    assert c.store.confirmed == 5  # although its own disk has nothing
    b.stores(9)
    assert c.store.confirmed == 7


def test_nothing_is_reported_before_the_disk_has_it(nodes):
    a, b, _ = nodes
    a.stores(5)
    b.store.write(Stamp(PRESENT, 5), {}, {})
    b.store.written("database or disk is full")
    a.store.expect(5)
    a.store.ask()
    assert a.store.confirmed == 0
    assert a.store.obstacle() == "the disks of nodes b (database or disk is full), c"


def test_what_was_stored_or_reported_in_another_view_does_not_count(nodes):
    a, b, c = nodes
    a.stores(5)
    b.stores(5, LAST)
    c.store.installed(view_of(NEW, NEW, NEW, ring=RingId(10, 1)))
    c.stores(5, RingId(10, 1))
    a.store.ask()
    assert a.store.confirmed == 0
    b.stores(5)
    a.store.installed(c.store.view)
    assert a.store.confirmed == 0


def test_a_write_has_only_the_changes_and_is_not_affected_by_later_ones(nodes):
    a, rows = nodes[0], {b"x": b"1", b"y": b"2"}
    a.store.write(Stamp(PRESENT, 1), rows, None)
    del rows[b"x"]
    a.store.written("")
    a.store.write(Stamp(PRESENT, 2), rows, {b"x": rows.get(b"x")})
    assert [(w.rows, w.is_whole) for w in a.writes] == [({b"x": b"1", b"y": b"2"}, True), ({b"x": None}, False)]


def test_only_members_that_listen_get_later_reports(nodes):
    a, b, _ = nodes
    a.stores(1)
    b.store.listen()
    a.sent.clear()
    a.stores(2)
    a.now += LISTEN_US
    a.stores(3)
    assert a.sent == [2]


def test_a_lost_report_is_requested_again_until_the_change_is_confirmed(nodes):
    a, b, _ = nodes
    a.store.expect(5)
    b.is_heard = False
    a.stores(5)
    b.stores(5)
    a.now += STALL_US
    assert a.store.is_stalled
    a.store.fire(a.now)
    assert a.store.deadline == a.now + REPAIR_US
    b.is_heard = True
    a.store.fire(a.now + REPAIR_US)
    assert (a.store.confirmed, a.store.deadline, a.store.is_stalled) == (5, None, False)


def test_all_members_learn_of_a_failed_write_and_of_its_repair_without_asking(nodes):
    a, b, c = nodes
    b.stores(1)
    b.store.write(Stamp(PRESENT, 2), {}, {})
    b.store.written("disk is full")
    assert not a.store.trouble()
    c.store.set_shortage("little is free")
    assert a.store.trouble() == "the disks of nodes b (disk is full), c (little is free)"
    b.store.written("")
    assert not a.store.trouble()


def test_a_member_learns_of_a_quorum_that_it_cannot_hear(nodes):
    a, b, c = nodes
    c.store.installed(view_of(NEW, NEW, NEW, ring=LAST))
    a.stores(5)
    b.stores(5)
    c.store.installed(a.store.view)
    b.is_heard = False
    c.store.ask()
    assert c.store.confirmed == 5


def test_votes_change_only_when_old_and_new_quorums_have_this_view(nodes):
    a, b, c = nodes
    a.stores(1)
    assert not a.store.allows_votes({1: 1})
    b.stores(1)
    assert a.store.allows_votes({1: 1, 2: 1})
    assert not a.store.allows_votes({1: 1, 3: 1})
    c.stores(1)
    assert a.store.allows_votes({1: 1, 3: 1})


def test_no_frame_is_sent_in_a_view_with_a_member_that_announces_no_store(nodes):
    a = nodes[0]
    a.store.installed(view_of(NEW, NEW, FORMER))
    a.store.listen()
    a.stores(1)
    assert a.sent == []


@pytest.mark.parametrize("body", [b"", b"\xc1", pack([1] * 8), pack((1, 1, 1, -1, 1, True, True, ""))])
def test_a_corrupt_report_is_refused(body):
    header, report = bytes(HEADER_SIZE), Report(KEY, 9, 1, 5, 4, True, False, "full")
    assert decode_report(encode_report(header, report)) == report
    with pytest.raises(FrameError):
        decode_report(header + body)
