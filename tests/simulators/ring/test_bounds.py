"""The bounds of EVS-E25..E27 hold, are near what happens at worst, and a protocol that is too slow breaks them."""

from __future__ import annotations

import importlib
from dataclasses import replace
from typing import Any
from unittest import mock

import pytest

from tests.lab.ring.bounds import convergence, delivery
from tests.lab.ring.liveness_rules import LivenessRules
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import Options, scaled
from tests.lab.ring.simulator.plugin import no_plugins
from tests.lab.ring.simulator.run import run
from tests.lab.ring.tools.seeds import bounds, hunt
from vsync.ring.engine_state import EngineState
from vsync.ring.membership import gather, recovery, survey
from vsync.ring.membership import merge_detect as merging
from vsync.ring.ordering import lost_token
from vsync.ring.ordering import token_visit as operational
from vsync.ring.roll_call import roster
from vsync.ring.states import Reason, Timer
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Viewed
from vsync.types.views import NO_RING, Member, QuorumResult, RingId, Timing, View

pytestmark = pytest.mark.long

TOKEN = 2  # the frame's type
CALM = Options(seed=3, nodes=4, chaos=300_000, timing=scaled(0.2), partition=1, fault_interval=10**9)


def broken(options: Options) -> str:
    violation = run(options).violation
    return str(violation) if violation is not None else ""


class TestDelivery:
    def test_an_idle_ring_is_woken(self, monkeypatch: pytest.MonkeyPatch) -> None:
        assert broken(CALM) == ""
        monkeypatch.setattr(operational, "on_hold_cancel", lambda *args: None)  # the token is held to the end
        found = (broken(replace(CALM, seed=seed)) for seed in range(1, 9))  # in some it rests where the message is
        assert any(each.startswith("EVS-E25: a message in an idle ring did not come") for each in found)

    def test_a_safe_message_keeps_the_token_going(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(operational, "QUIET_VISITS", 0)  # held before all know that all have it
        monkeypatch.setattr(lost_token, "expect", lambda e, now: None)  # that would take the token for lost
        assert broken(CALM).startswith("EVS-E25: a message in an idle ring if SAFE did not come")

    def lost_token(self) -> float:
        """Everybody has a message and the token has just been lost: the share of the bound that it takes."""
        with SimCluster(options=CALM) as cluster:
            cluster.settle()
            for node in cluster.nodes.values():
                node.send(b"x")  # the ring is not idle
            lost: list[bytes] = []

            def lose(src: int, dst: int, frame: bytes) -> bool:
                lost.extend([frame] if frame[3] == TOKEN and not lost else [])
                return len(lost) == 1 and frame is lost[0]

            cluster.network.drop = lose
            cluster.run_until(lambda: bool(lost), 1.0)
            cluster.network.drop = None
            began, within = cluster.scheduler.now, delivery(CALM)
            for node in cluster.nodes.values():
                node.send(b"last")
            cluster.run_until(
                lambda: all(sum(data == b"last" for _, data in n.delivered) == 4 for n in cluster.nodes.values()),
                within / 1e6,
                "the last messages",
                "EVS-E25",
            )
            return (cluster.scheduler.now - began) / within

    def test_a_lost_token_costs_one_retransmission(self, monkeypatch: pytest.MonkeyPatch) -> None:
        assert self.lost_token() < 0.15
        monkeypatch.setattr(lost_token, "expect", lambda e, now: None)  # as if no member waited for it
        assert 0.3 < self.lost_token() <= 1
        pass_on = operational._pass_on

        def late(e: EngineState, ring: Any, token: Any, now: int) -> None:
            pass_on(e, ring, token, now)
            if Timer.RETRANSMIT in e.timers:
                e.timers[Timer.RETRANSMIT] = now + 3 * e.timing.token_retransmit

        monkeypatch.setattr(operational, "_pass_on", late)
        with pytest.raises(Violation, match="EVS-E25: the last messages did not come"):
            self.lost_token()


def apart_for(tokens: int) -> float:
    """Nodes 1 and 3 do not hear each other for so long, 2 hears both: the share of E26 until all are one ring.

    They have no roll call and make no survey of the paths, so they try again and again.
    """
    options = Options(seed=1, nodes=3, timing=scaled(0.2))
    with (
        mock.patch.object(survey, "keeps_out", return_value=False),
        mock.patch.object(survey, "on_merge_interval"),
        mock.patch.object(roster, "primary_installed"),
        SimCluster(options=options) as cluster,
    ):
        cluster.settle()
        cluster.network.cut(1, 3)
        cluster.network.cut(3, 1)
        cluster.advance(tokens * options.timing.token / 1e6)
        cluster.heal()
        began = cluster.scheduler.now
        cluster.settle()
        return (cluster.scheduler.now - began) / convergence(options)


class TestConvergence:
    def test_the_longest_back_off_fits(self, monkeypatch: pytest.MonkeyPatch) -> None:
        assert 0.5 < max(apart_for(tokens) for tokens in range(20, 30)) <= 1
        monkeypatch.setattr("vsync.ring.membership.admission.MAX_BACKOFF", 40)
        with pytest.raises(Violation, match="EVS-E26"):
            for tokens in range(20, 40, 3):
                apart_for(tokens)

    def test_nobody_looks_for_others(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(merging, "probe", lambda e, now: None)
        with pytest.raises(Violation, match="EVS-E26: no calm within"), SimCluster(options=CALM) as cluster:
            cluster.settle()
            cluster.partition({1}, {2, 3, 4})
            cluster.advance(1)
            cluster.heal()
            cluster.settle()

    def test_rings_that_do_not_last(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """A livelock: every ring is given up as soon as it stands."""
        start_ring = recovery.start_ring

        def restless(e: EngineState, now: int) -> None:
            start_ring(e, now)
            e.timers[Timer.MERGE] = now + 1

        monkeypatch.setattr(recovery, "start_ring", restless)
        monkeypatch.setattr(merging, "probe", lambda e, now: gather.enter(e, Reason.ASKED, now))
        assert broken(CALM).startswith("EVS-E27: node")

    def test_views_are_counted_until_all_is_calm(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Two halves come together: one view more, and none is allowed."""
        monkeypatch.setattr(importlib.import_module("tests.lab.ring.simulator.run"), "views", lambda options: 0)
        halves = replace(CALM, chaos=1_000_000, fault_interval=200_000)
        found = (broken(replace(halves, seed=seed)) for seed in range(1, 13))
        assert any(text.startswith("EVS-E27: node") and "1 views after the last fault" in text for text in found)


class TestChaos:
    def view(self, rules: LivenessRules, time: int) -> None:
        me = Member(1, 1)
        view = View(RingId(time, 1), (me,), (), (), QuorumResult(True), False, "test", {}, NO_RING)
        rules.on_viewed(Viewed(me, view, time=time))

    def test_each_disturbance_allows_one_view(self) -> None:
        rules = LivenessRules(Timing(), 2)
        for time in range(1, 4):
            self.view(rules, time)
        assert rules.closest == (3, 3)
        rules.disturbed(3)
        rules.disturbed(3)  # at the same instant
        self.view(rules, 4)
        with pytest.raises(Violation, match="EVS-E27: node 1 has installed 5 views within 1000 ms, more than 4"):
            self.view(rules, 5)

    def test_what_is_long_ago_does_not_count(self) -> None:
        rules = LivenessRules(Timing(), 2)
        for time in range(0, 20_000_000, 400_000):
            self.view(rules, time)
        rules.disturbed(20_000_000)
        for time in range(23_000_000, 23_000_003):
            self.view(rules, time)
        with pytest.raises(Violation, match="more than 3 after 0 disturbances"):
            self.view(rules, 23_000_003)


def test_a_hunt_tells_how_close_it_came() -> None:
    total = hunt(range(1, 5), 3, no_plugins)
    lines = bounds(total.measured)
    assert [line.split()[0] for line in lines] == ["E25", "E25", "E25", "E25", "E26", "E27", "E27"]
    assert all(0 <= value <= bound and 1 <= seed <= 4 for value, bound, seed in total.measured.values())
