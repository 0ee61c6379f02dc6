"""Rolling upgrades under the quorum policies that ``vsync init`` does not choose."""

import re

import pytest

import dlm
from tests.released.cluster import LIMIT_S, NAMES, last_release
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, last_release]


def start(cluster, package, policy, nodes=NAMES):
    unsafe = str(policy in ("two_node", "none")).lower()
    cluster.configure("[daemon]", f'[quorum]\npolicy = "{policy}"\nunsafe = {unsafe}\n[daemon]')
    cluster.configure("[daemon]", "[timing]\nkeep_ms = 20000\n[daemon]")
    if "c" not in nodes:
        third = re.search(r"\[\[nodes]]\nid = 3\n.*\n.*\n", (cluster.folder / "cluster.toml").read_text())
        cluster.configure(third[0], "")
    for node in nodes:
        cluster.start(node, package)
    cluster.together(nodes)


def upgrade(cluster, node, today, nodes=NAMES):
    cluster.leave(node)
    cluster.start(node, today)
    cluster.together(nodes)


def roll_calls(cluster, node):
    return cluster.status(node)["ring"]["counters"].get("roll_calls_tx", 0)


@pytest.mark.parametrize(("policy", "nodes"), [("last_man_standing", NAMES), ("none", NAMES), ("two_node", "ab")])
def test_a_rolling_upgrade_loses_no_lock(fresh, old, today, policy, nodes):
    start(fresh, old, policy, nodes)
    with dlm.connect(fresh.url("a")) as a, dlm.connect(fresh.url("b")) as b:
        held = [a.acquire("a", keep=True, timeout=LIMIT_S), b.acquire("b", keep=True, timeout=LIMIT_S)]
        until(lambda: all(each.kept for each in held), "kept locks")
        for node in nodes:
            upgrade(fresh, node, today, nodes)
            assert all(each.wait_valid(LIMIT_S) for each in held)
            until(lambda: holders(fresh) == [(each.fence, False) for each in held], "both locks resumed")


def holders(cluster):
    with dlm.connect(cluster.url("a")) as locks:
        return [(each.fence, each.parked) for row in locks.ls() for each in row.holders]


def test_last_man_standing_excludes_a_paused_host_at_every_stage_of_the_upgrade(fresh, old, today):
    start(fresh, old, "last_man_standing")
    for upgraded, paused in ("ac", "ba", "cb"):
        upgrade(fresh, upgraded, today)
        healthy = NAMES.replace(paused, "")
        before = roll_calls(fresh, upgraded)
        with fresh.paused(paused):
            fresh.together(healthy)
            with dlm.connect(fresh.url(healthy[0])) as locks:
                locks.acquire(f"without {paused}", timeout=LIMIT_S).release(wait=True)
            assert roll_calls(fresh, upgraded) > before
        fresh.together()
