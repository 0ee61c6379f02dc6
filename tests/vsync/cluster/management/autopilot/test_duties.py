"""How long a stopping member keeps trying, and what an operator sees of the settings."""

import contextlib
from types import SimpleNamespace

import pytest

from tests.mutation import fails_with, reverted
from tests.vsync.cluster.management.autopilot.cluster import AFTER_MS, SECRET, Cluster
from vsync.cluster.management.autopilot import duties
from vsync.cluster.management.autopilot.environment import Runtime
from vsync.errors import RequestFailed
from vsync.ipc.reply import run_blocking


class Contended:
    """Stands for the node and its ``Changes``. The first attempts fail, whether or not others succeed."""

    id = 4

    def __init__(self, failures, others_succeed):
        self.cluster, self.failures, self.others_succeed = Cluster(4), failures, others_succeed

    def standing(self):
        return self.cluster.standing

    async def make(self, next_draft, seconds):
        if self.failures:
            self.failures -= 1
            if self.others_succeed:
                self.cluster.apply(duties.Draft(self.cluster.store))
            raise RequestFailed("overtaken", "")
        self.cluster.apply(next_draft(self.cluster.standing, self.cluster.store))
        return self.cluster.standing, self.cluster.store


@pytest.fixture(autouse=True)
def one_attempt_for_each_step(monkeypatch):
    monkeypatch.setattr(duties, "STEP_S", 0)
    monkeypatch.setattr(duties, "SETTLE_S", 0)


def test_a_stopping_node_keeps_trying_while_other_changes_overtake_its_own():
    node = Contended(5, others_succeed=True)
    with contextlib.suppress(RequestFailed):
        run_blocking(duties.Duties(node, SimpleNamespace(), node, Runtime()).resign())
    assert node.cluster.votes[4] == 0


def test_a_stopping_node_gives_up_if_no_change_succeeds():
    node = Contended(5, others_succeed=False)
    with pytest.raises(RequestFailed):
        run_blocking(duties.Duties(node, SimpleNamespace(), node, Runtime()).resign())
    assert node.failures == 4


@fails_with(reverted(duties.listing, " and autopilot.secret.fingerprint", ""))
def test_the_listing_shows_only_the_fingerprint_of_the_join_secret():
    assert duties.listing(Cluster().store) == {
        "enabled": True,
        "secret": SECRET.fingerprint,
        "revoked": [],
        "expect": 3,
        "remove_after_ms": AFTER_MS,
        "voters": 0,
    }
