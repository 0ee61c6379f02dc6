"""Whole nodes with locks, on fake libraries that do what corosync does rarely."""

import itertools
from contextlib import closing

import pytest

import dlm
from tests.corosync.fake_libraries import NODEDOWN
from tests.corosync.settings import NODES
from tests.waiting import until
from vsync.core.core import Core
from vsync.monitoring.health import findings

pytestmark = pytest.mark.long

A, B, C = NODES


def view(*nodes, primary=True):
    def agreed():
        views = [node.status()["view"] for node in nodes]
        return all(v and len(v["members"]) == len(nodes) and v["primary"] == primary for v in views)

    until(agreed, f"a view of {len(nodes)}, primary: {primary}", 40)


@pytest.fixture
def nodes(hosts):
    hosts.corosync.ghosts.append(9)  # a member of the group that never answers
    made = [hosts.node(node) for node in NODES]
    view(*made)
    return made


@pytest.mark.live
def test_holes_and_wrong_leavers_leave_the_tables_equal(hosts, nodes):
    count = itertools.count()
    hosts.corosync.loses = lambda sender, receiver: receiver == B and next(count) % 23 == 0
    clients = [hosts.stack.enter_context(closing(dlm.Client(node))) for node in nodes]
    held = []
    for number in range(6):
        held += [client.acquire(f"x{number}", dlm.Mode.PR, timeout=30) for client in clients]
        hosts.corosync.announce([A, C], NODEDOWN, members=[B])
        hosts.corosync.announce()
    assert next(count) > 23

    def equal():
        sums = {node.status()["services"]["dlm"]["checksum"] for node in nodes}
        return len(sums) == 1 and sums != {"00000000"}

    until(equal)


@pytest.mark.live
def test_corosyncs_yes_makes_no_minority_primary(hosts, nodes):
    """``vsyncd`` runs on two of three hosts, and corosync's quorum moves from one of them to the other."""
    a, b, c = nodes
    b.stop()
    view(a, c)
    hosts.corosync.loses = lambda sender, receiver: sender != receiver
    for quorate in (A, C):
        for node in (A, C):
            hosts.corosync[node].set_quorate(node == quorate)
        view(a, primary=False)
        view(c, primary=False)


def test_the_quorums_news_may_come_before_or_after_that_of_the_group(hosts, nodes):
    steps = [lambda: hosts.corosync[C].set_quorate(False), lambda: hosts.corosync.announce([9], NODEDOWN)]
    for order in (steps, steps[::-1]):
        for step in order:
            step()
        view(*nodes, primary=False)
        until(lambda: f"corosync reports no quorum on node {C}" in nodes[0].status()["quorum"]["why"])
        hosts.corosync[C].set_quorate(True)
        view(*nodes)


@pytest.mark.live
def test_a_quick_restart_with_the_same_pid_is_another_member(hosts, nodes):
    a, b, c = nodes
    with closing(dlm.Client(a)) as first, closing(dlm.Client(b)) as second:
        fence = first.acquire("x", timeout=30).fence
        a.stop(graceful=False)
        view(hosts.node(A), b, c)
        assert second.acquire("x", timeout=30).fence > fence


def test_a_node_that_is_alone_blames_no_addresses(hosts, monkeypatch):
    events = {}
    monkeypatch.setattr(Core, "event", lambda self, name, **fields: events.update({name: fields}))
    node = hosts.node(A)
    assert f"no ring with n{B}, n{C}:" in until(lambda: events.get("alone"))["why"]
    remedies = until(lambda: [each.remedy for each in findings(node.status()) if "absent" in each.cause])
    assert "addresses" not in str(remedies)
