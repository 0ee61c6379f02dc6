"""Candidates and observers of 0.7.0 work beside those of this release, during an upgrade and on the way back."""

import json
import subprocess
import sys
from contextlib import ExitStack

import pytest

import dlm
from tests.dlm.recipes.watching import Watcher
from tests.released.cluster import LIMIT_S, NAMES
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

pytestmark = pytest.mark.live

OBSERVER = """
import dlm, json, sys
for leader in dlm.Client(sys.argv[1]).election("e").changes():
    print(json.dumps(leader and [leader.identity, leader.term]), flush=True)
"""
CANDIDATE = """
import dlm, json, sys
election = dlm.Client(sys.argv[1]).election("e", "old")
for line in sys.stdin:
    if line == "campaign\\n":
        term = election.campaign()
    else:
        term.resign()
    print(json.dumps(term.fence), flush=True)
"""


class Rig:
    def __init__(self, cluster, old, today, stack):
        self.cluster, self.old, self.today, self.stack = cluster, old, today, stack

    def start(self, *packages):
        for name, package in zip(NAMES, packages, strict=True):
            self.cluster.start(name, package)
        self.cluster.together()

    def replace(self, name, package):
        self.cluster.leave(name)
        self.cluster.start(name, package)
        self.cluster.together()

    def client(self, node):
        locks = dlm.Client(self.cluster.url(node))
        self.stack.callback(locks.close)
        return locks

    def old_program(self, text, node):
        program = subprocess.Popen(
            [sys.executable, "-Pc", text, self.cluster.url(node)], env=self.old.env, stdin=subprocess.PIPE,
            stdout=subprocess.PIPE, text=True, preexec_fn=die_with_parent(),
        )  # fmt: skip
        self.stack.enter_context(program)
        self.stack.callback(program.kill)
        return program

    def observers(self):
        """One of each library at each node."""
        changes = [self.client(node).election("e").changes() for node in NAMES]
        new = [(leader and [leader.identity, leader.term] for leader in each) for each in changes]
        old = [map(json.loads, self.old_program(OBSERVER, node).stdout) for node in NAMES]
        return [Watcher(each) for each in (*new, *old)]


@pytest.fixture
def rig(fresh, old, today):
    with ExitStack() as stack:
        yield Rig(fresh, old, today, stack)


def tell(program, command):
    print(command, file=program.stdin, flush=True)
    return json.loads(program.stdout.readline())


def all_see(observers, leader):
    for each in observers:
        while each.next(LIMIT_S) != leader:
            pass


def take_turns(observers, candidates, old):
    for locks in candidates:
        with locks.election("e", "new").campaign(LIMIT_S) as term:
            all_see(observers, ["new", term.fence])
            assert [each.election("e").leader().term for each in candidates] == [term.fence] * len(candidates)
        all_see(observers, None)
    fence = tell(old, "campaign")
    all_see(observers, ["old", fence])
    assert [each.election("e").leader().term for each in candidates] == [fence] * len(candidates)
    tell(old, "resign")
    all_see(observers, None)


def test_all_candidates_and_observers_work_at_each_step_of_an_upgrade_and_back(rig):
    rig.start(rig.old, rig.today, rig.today)
    observers, old = rig.observers(), rig.old_program(CANDIDATE, "c")
    candidates = [rig.client("a"), rig.client("b")]
    all_see(observers, None)
    take_turns(observers, candidates, old)
    rig.replace("a", rig.today)
    take_turns(observers, candidates, old)
    with candidates[1].election("e", "published").campaign(LIMIT_S) as term:
        all_see(observers, ["published", term.fence])
        waiting = Watcher(rig.client("c").election("e", "queued").campaign(LIMIT_S) for _ in range(1))
        until(candidates[1].election("e").candidates)
        rig.replace("a", rig.old)
        assert candidates[0].election("e").leader().term == term.fence
    with waiting.next(LIMIT_S) as queued:  # its request has the identity, but the grant cannot publish it
        all_see(observers, ["queued", queued.fence])
    take_turns(observers, candidates, old)
    assert not any(rig.cluster.status(node)["services"]["dlm"]["diverged"] for node in NAMES)


def test_a_registry_says_that_it_needs_all_nodes_and_survives_the_way_back(rig):
    rig.start(rig.old, rig.today, rig.today)
    for node in "ab":
        with pytest.raises(dlm.NotSupported, match=r"need release 0\.8 on all nodes"):
            rig.client(node).shards("s", 2).run(print)
    rig.replace("a", rig.today)
    registry = rig.client("b").registry("w")
    with registry.register("data") as me:
        rig.replace("a", rig.old)
        rig.replace("b", rig.today)
        assert rig.client("c").registry("w").members() == {me.id: "data"}
        rig.replace("a", rig.today)
        assert rig.client("a").registry("w").members() == {me.id: "data"}
    assert not any(rig.cluster.status(node)["services"]["dlm"]["diverged"] for node in NAMES)


def test_counters_and_jobs_are_read_at_a_daemon_of_0_7_0_and_beside_one(rig):
    rig.start(rig.old, rig.today, rig.today)
    assert rig.client("c").counter("n").add() == 1
    assert rig.client("c").once_per("job", 86400 * 300, id)
    for node in "ab":
        assert rig.client(node).counter("n").value == 1
        assert not rig.client(node).once_per("job", 86400 * 300, id)
