"""Bugs of the simulator itself: each of them made a run fail although the product was correct."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.lab.ring.faults.nemesis import Traffic
from tests.lab.ring.faults.node_changes import NodeChanges
from tests.lab.ring.faults.setting_changes import SettingChanges
from tests.lab.ring.quorum_rules import QuorumRules
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION
from tests.lab.ring.simulator.options import SECOND, LinkOptions, Options, quiet, scaled
from tests.lab.ring.simulator.plugin import Plugin
from tests.lab.ring.simulator.run import _await_end_of_stall, _converge, _say_last
from vsync.ring.state_record import StateRecord
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Started, Viewed
from vsync.types.node_list import NodeList
from vsync.types.views import NO_RING, Entry, Member, Peer, QuorumConfig, QuorumResult, RingId, View

NEVER = 10**15  #: an interval for an operator who draws no command
PEERS = tuple(Peer(node, f"n{node}", (f"127.0.0.1:{7000 + node}",)) for node in (1, 2, 3))
OLD, NEW = (replace(NodeList.of_file(PEERS), version=version) for version in (1, 3))


def entry(node, node_list, last_primary, incarnation=1):
    """The entry of a member that has stored this node list with the primary view number ``last_primary``."""
    ring = RingId(last_primary, 1)
    stored = {"last_primary": ring, "cluster_id": 1, "names": ((ring, node_list.digest),)}
    return Entry(Member(node, incarnation), NO_RING, 1, {}, node_list=node_list, **stored)


def view_of(number, entries, primary=True):
    members, by_node = tuple(each.member for each in entries), {each.member.node: each for each in entries}
    return View(RingId(number, 1), members, members, (), QuorumResult(primary), False, "test", by_node)


def install(rules, number, entries, primary=True):
    """Show a view to the checker. Return the numbers of all primary views so far."""
    rules.on_viewed(Viewed(entries[0].member, view_of(number, entries, primary)))
    return [ring.seq for ring in rules.chain]


def test_a_view_of_two_clusters_has_no_newest_node_list():
    """A disk of another cluster names a higher view, but the views of two clusters have no order."""
    own, higher = entry(1, NEW, 10), replace(entry(2, OLD, 50), node_list=NEW)
    assert install(QuorumRules(PEERS), 60, [own, replace(higher, cluster_id=2)], primary=False) == []
    with pytest.raises(Violation, match="newest node list"):
        install(QuorumRules(PEERS), 60, [own, higher])


def test_an_older_node_list_counts_after_all_disks_with_the_newer_one_are_lost():
    """All nodes store view 30 and crash before they install it, so the checker never sees the new beginning."""

    def play(lost_disks):
        rules = QuorumRules(PEERS)
        install(rules, 20, [entry(node, NEW, 10) for node in (1, 2)])
        for node in (1, 2, 3):
            rules.on_started(Started(Member(node, 2), kept=node not in lost_disks))
        return install(rules, 40, [entry(node, OLD, 30, incarnation=3) for node in (1, 2, 3)])

    assert play(lost_disks={1, 2}) == [20, 40]
    with pytest.raises(Violation, match="the node list goes from"):
        play(lost_disks={1})


def test_a_new_beginning_counts_behind_several_views_that_were_never_in_force():
    """A node installs views 30 and 31 only to leave them in the same instant."""

    def play(first_entries):
        rules = QuorumRules(PEERS)
        install(rules, 20, [entry(node, NEW, 10) for node in (1, 2)])
        for number, entries in ((30, first_entries), (31, [entry(node, OLD, 30) for node in (1, 2)])):
            rules.on_viewed(Viewed(entries[0].member, view_of(number, entries)))
            rules.on_viewed(Viewed(entries[0].member, replace(view_of(number + 1, entries), transitional=True)))
        return install(rules, 40, [entry(node, OLD, 31) for node in (1, 2, 3)])

    empty_disks = [Entry(Member(node, 1), NO_RING, 1, {}, node_list=OLD) for node in (1, 2, 3)]
    assert play(empty_disks) == [20, 40]
    with pytest.raises(Violation, match="the node list goes from"):
        play([entry(node, OLD, 20) for node in (1, 2, 3)])


def test_views_that_were_never_in_force_link_two_primary_views():
    """Node 2 wakes from a pause, installs two interrupted views, and goes on as the last man standing."""

    def play(*steps):
        rules = QuorumRules(PEERS, QuorumConfig("last_man_standing", auto_tie_breaker=True))
        for number, nodes, last_primary, voters, is_in_force in steps:
            voter_sets = ((RingId(last_primary, 1), tuple((node, 1) for node in voters)),)
            entries = [replace(entry(node, OLD, last_primary), voter_sets=voter_sets) for node in nodes]
            rules.on_viewed(Viewed(entries[0].member, view_of(number, entries)))
            if is_in_force:
                assert rules.chain[-1].seq == number
            else:
                rules.on_viewed(Viewed(entries[0].member, replace(view_of(number + 1, entries), transitional=True)))

    first, last = (20, (1, 3), 10, (1, 2, 3), True), (40, (2,), 31, (2, 3), True)
    play(first, (30, (1, 2, 3), 20, (1, 3), False), (31, (2, 3), 30, (1, 2, 3), False), last)
    with pytest.raises(Violation, match="shares nobody"):
        play(first, (31, (2,), 10, (2, 3), False), last)
    with pytest.raises(Violation, match="shares nobody"):
        play(first, (31, (1, 3), 20, (1, 3), False), last)


@pytest.mark.long
def test_the_traffic_leaves_no_more_messages_than_flow_control_can_deliver_in_time():
    """With three messages per visit, a healthy ring needed longer for its backlog than EVS-E26 allows."""
    options = replace(quiet(1, 3, scaled(0.1)), messages_per_visit=3, send_interval=100)
    with SimCluster(options=options) as cluster:
        cluster.settle()
        traffic = Traffic(cluster)
        traffic.begin()
        cluster.advance(0.2)
        traffic.stop()
        cluster.settle()
        assert cluster[1].recorder.number > 100


def test_the_rules_know_a_node_list_that_was_stored_just_before_a_crash():
    """No view has reported that list, and the next view replaces its settings with those of an edited file."""
    with SimCluster(n=1) as cluster:
        cluster.settle()
        node = cluster[1]
        node.crash()
        record = StateRecord.decode(node.disk)
        node.disk = replace(record, node_list=replace(record.node_list, version=2)).encode()
        lease = 2 * node.config.timing.lease
        node.config = replace(node.config, timing=replace(node.config.timing, lease=lease))
        node.start()
        cluster.settle()
        assert cluster.checkers.quorum.node_list.settings.timing.lease == lease


def test_a_client_that_answers_immediately_does_not_overtake_the_outputs_of_its_node():
    """Its request was handled in the middle of a list of outputs, so the checkers saw events out of order."""
    order = []

    class Eager(Plugin):
        def reply(self, node, session, rid, ok, data):
            if rid == 100:
                node.request(SESSION, 101, "sim", "send", {})
            order.append(rid)

    with SimCluster(n=1, plugins=[Eager()]) as cluster:
        cluster.settle()
        cluster[1].request(SESSION, 100, "sim", "send", {})
        assert order == [100, 101]


def test_conversations_end_with_the_traffic():
    """On a slow ring, sixty messages that each wait for the previous one take longer than EVS-E26 allows."""
    with SimCluster(n=3) as cluster:
        cluster.settle()
        cluster[1].send(chat=60)
        cluster.run_until(lambda: len(cluster[1].delivered) >= 3, 1)
        Traffic(cluster).stop()
        sent = cluster[1].recorder.number
        cluster.settle()
        assert cluster[1].recorder.number == sent < 60


def test_the_operator_writes_the_files_after_replacing_the_last_disk():
    """All three machines are replaced, and their files differ. No view is primary until the files are equal."""
    operator = NodeChanges(1, NEVER)
    with SimCluster(n=3, timing=scaled(0.1), plugins=[operator]) as cluster:
        cluster.settle()
        node_list = operator.node_list()
        for node in (1, 2, 3):
            operator._replace(node, node_list)
        cluster[1].config = replace(cluster[1].config, peers=(*PEERS[:2], replace(PEERS[2], votes=2)))
        cluster.advance(1)
        assert operator.disorder() == "no view is primary"
        operator.settle(cluster)
        cluster.run_until(lambda: not operator.disorder(), 4 * cluster.patience / SECOND, "a primary view")


def test_the_operator_makes_the_files_equal_while_no_settings_are_agreed():
    """The files count then, and no view is primary while their ``[quorum]`` sections differ."""
    operator = SettingChanges(1, NEVER)
    cluster = SimCluster(n=3, timing=scaled(0.1), plugins=[operator])
    cluster[2].config = replace(cluster[2].config, quorum=QuorumConfig("last_man_standing"))
    with cluster:
        cluster.advance(1)
        assert not cluster[1].view.primary
        operator.settle(cluster)
        cluster.settle()
        assert cluster[1].view.primary


def cut_off_again(earlier_cuts, policy):
    """Return a cluster whose node 3 has just been cut off, after some cuts that were too short to exclude it."""
    cluster = SimCluster(
        options=Options(
            nodes=4, links=LinkOptions(2_500, 10_000), quorum=QuorumConfig(policy, unsafe=policy == "none")
        )
    )
    for node in cluster:
        node.start()
    cluster.settle()
    cluster.advance(1)
    for seconds in earlier_cuts:
        cluster.partition({1, 2, 4}, {3})
        cluster.advance(seconds)
        cluster.heal()
        cluster.advance(0.5)
    cluster.partition({1, 2, 4}, {3})
    return cluster


def heal_just_before_the_view_change(earlier_cuts=(), policy="majority"):
    """A first run finds out when the view change begins. The second one is healed 15 ms before that."""
    first, cluster = cut_off_again(earlier_cuts, policy), cut_off_again(earlier_cuts, policy)
    first.run_until(lambda: any(node.state != "operational" for node in first), 2)
    cluster.advance((first.scheduler.now - cluster.scheduler.now) / SECOND - 0.015)
    cluster.heal()
    assert not cluster.unsettled()
    return cluster


def check_that_the_last_messages_follow_the_view_change(cluster):
    stalled = cluster[1].view.id
    _converge(cluster, {})
    assert cluster[1].view.id > stalled
    _say_last(cluster, {})


def test_a_ring_whose_token_timeout_is_about_to_expire_is_not_calm():
    check_that_the_last_messages_follow_the_view_change(heal_just_before_the_view_change())


def test_the_token_timeout_also_counts_in_a_ring_without_a_roll_call():
    check_that_the_last_messages_follow_the_view_change(heal_just_before_the_view_change(policy="none"))


@pytest.mark.long
def test_a_ring_is_not_calm_while_the_stalls_of_a_member_are_about_to_add_up():
    check_that_the_last_messages_follow_the_view_change(heal_just_before_the_view_change((0.4, 0.4, 0.4)))


@pytest.mark.long
def test_a_ring_is_not_calm_while_old_grades_can_exclude_a_member():
    """The token moves again, but the next short delay would fail the member that has missed the calls."""

    def longest_silence():
        return max(
            (grade.silence for node in cluster for grade in node.core.engine.roll.grades.values()), default=0
        )

    def has_token_reached_all():
        return all(node.clock() - node.core.engine.ring.last_accepted < SECOND // 10 for node in cluster)

    cases = 0
    for cut_ms in range(460, 500, 4):
        with SimCluster(n=3) as cluster:
            cluster.settle()
            cluster.partition({1, 2}, {3})
            cluster.advance(cut_ms / 1000)
            cluster[1].send(chat=1000)  # so that the token does not rest
            cluster.heal()
            cluster.run_until(has_token_reached_all, 1)
            cases += longest_silence() > 1
            _await_end_of_stall(cluster)
            assert longest_silence() <= 1
    assert cases


def test_a_stalled_ring_that_neither_moves_nor_is_given_up_is_noticed():
    cluster = heal_just_before_the_view_change()
    for node in cluster:
        node.pause()
    with pytest.raises(Violation, match="EVS-E25"):
        _converge(cluster, {})
