"""What members say of their leases, and what the others make of it."""

from __future__ import annotations

import msgpack
import pytest

from dlm.table.copies.lease import ASIDE, Lease, LeaseReport, Leases, leases_of, stretched
from dlm.table.copies.surviving_state import StateSummary
from dlm.table.messages import TAG
from tests.dlm.lease_hosts import OLD, A, B, C, host
from vsync.types.views import NO_RING, Entry, Member, QuorumResult, RingId, View

SHORT, LONG = 2_000_000, 10_000_000


def view(seq: int, words: dict[Member, LeaseReport], old: RingId = OLD, primary: bool = True) -> View:
    """Its members say this."""
    entries = {
        member.node: Entry(member, old, 1, {TAG: b"", ASIDE: word.encode()}) for member, word in words.items()
    }
    return View(RingId(seq, 1), tuple(words), (), (), QuorumResult(primary), False, "", entries)


def in_ring(lease: int, present: View, now: int) -> Lease:
    clock = Lease(lease)
    clock.installed(present, True, now)
    clock.renew(host(now, now), now)
    return clock


def unclean(clock: Lease, old: View, members: dict[Member, LeaseReport], now: int) -> int:
    """How long it waits from now on, after only these have come along into the next view."""
    clock.left_primary(old, view(old.id.seq + 1, members, old.id), frozenset(), 7, now)
    return clock.grace_until - now


ALIKE = {member: LeaseReport(SHORT, SHORT) for member in (A, B, C)}
ONE_LONG = {A: LeaseReport(SHORT, SHORT), B: LeaseReport(SHORT, SHORT), C: LeaseReport(LONG, LONG)}


class TestWhatIsGivenOut:
    def test_the_shortest_lease_counts_for_all(self) -> None:
        assert in_ring(LONG, view(20, ONE_LONG), 100).deadline == 100 + SHORT

    def test_a_ring_of_one_goes_by_its_own(self) -> None:
        assert in_ring(LONG, view(20, {C: LeaseReport(LONG, LONG)}), 100).deadline == 100 + LONG

    def test_a_longer_lease_shrinks_when_a_shorter_one_joins(self) -> None:
        clock = in_ring(LONG, view(20, {C: LeaseReport(LONG, LONG)}), 100)
        clock.installed(view(21, ONE_LONG), True, 200)
        clock.renew(host(150, 200), 200)
        assert clock.deadline == 200 + SHORT


class TestTheWait:
    def test_of_who_was_in_the_ring_for_long(self) -> None:
        """All that the vanished node gave out there is as short as this node's own lease."""
        old = view(20, ONE_LONG)
        clock = in_ring(SHORT, old, 100)
        now = 100 + stretched(LONG)
        clock.on_token(host(now, now), now)
        assert unclean(clock, old, {A: LeaseReport(SHORT, SHORT)}, now) == stretched(SHORT)

    def test_of_who_may_not_have_heard_of_the_shorter_lease(self) -> None:
        """It may have stood still since it was in a ring of longer leases: until the view at the latest."""
        old = view(20, ONE_LONG)
        assert unclean(in_ring(SHORT, old, 100), old, {A: LeaseReport(SHORT, SHORT)}, 100) == stretched(LONG)

    def test_of_a_newcomer_is_the_longest_that_anybody_knows_of(self) -> None:
        """It has never been in a ring with the node that is away; the others say what there was."""
        there = StateSummary(OLD, 5, True, OLD, False, (A, B, C))
        entries = view(20, {A: LeaseReport(SHORT, LONG), B: LeaseReport(SHORT, SHORT)}).entries
        clock = Lease(SHORT)
        clock.entered_primary(NO_RING, {1: (entries[1], there), 2: (entries[2], StateSummary())}, 1_000)
        assert clock.grace_until == 1_000 + stretched(LONG)

    def test_of_a_cold_start_is_the_longest_lease_of_those_who_are_there(self) -> None:
        for own, other in ((SHORT, LONG), (LONG, SHORT)):
            entries = view(20, {A: LeaseReport(own, own), B: LeaseReport(other, other)}).entries
            clock = Lease(own)
            clock.entered_primary(NO_RING, {n: (entry, StateSummary()) for n, entry in entries.items()}, 1_000)
            assert clock.grace_until == 1_000 + stretched(LONG)

    def test_all_alike_is_the_lease(self) -> None:
        old = view(20, ALIKE)
        assert unclean(in_ring(SHORT, old, 100), old, {A: LeaseReport(SHORT, SHORT)}, 100) == stretched(SHORT)


class TestWhatIsSaid:
    def test_longer_leases_are_passed_on_while_they_matter(self) -> None:
        """Also through a view that is not primary, and to who has restarted with another lease."""
        clock = in_ring(SHORT, view(20, ONE_LONG, primary=False), 100)
        over = 100 + stretched(LONG)
        assert clock.report((), over - 1) == LeaseReport(SHORT, LONG)
        assert clock.report((), over) == LeaseReport(SHORT, SHORT)

    def test_a_longer_lease_of_a_former_life_is_said_until_its_locks_have_ended(self) -> None:
        clock = Lease(SHORT, LONG, 1_000)
        over = 1_000 + stretched(LONG)
        assert clock.report((), over - 1) == LeaseReport(SHORT, LONG)
        assert clock.report((), over) == LeaseReport(SHORT, SHORT)

    def test_an_attempt_counts_as_if_it_had_been_installed(self) -> None:
        clock = in_ring(SHORT, view(20, ALIKE), 100)
        assert clock.report([view(21, ONE_LONG)], 100) == LeaseReport(SHORT, LONG)

    def test_one_line_for_people(self) -> None:
        names = {1: "a", 2: "b", 3: "c"}.__getitem__
        assert leases_of(view(20, ALIKE).entries.values()).notice(names) == ""
        assert Leases({}, 0).notice(names) == ""
        line = leases_of(view(20, ONE_LONG).entries.values()).notice(names)
        assert line.startswith("[timing] lease_ms differs: 2000 at a, b; 10000 at c.")

    @pytest.mark.parametrize("raw", [b"", b"\xc1", b"\x05", *map(msgpack.packb, [(0, 0), (5, 4), ("a", 5), (5,)])])
    def test_nonsense_is_no_report(self, raw: bytes) -> None:
        assert LeaseReport.decode(raw) is None

    def test_later_releases_may_say_more(self) -> None:
        assert LeaseReport.decode(msgpack.packb((5, 6, "more"))) == LeaseReport(5, 6)
