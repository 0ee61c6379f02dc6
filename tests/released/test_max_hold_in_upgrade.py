"""The hold limit with nodes of other releases."""

import subprocess

import pytest

import dlm
from tests.live.programs import python
from tests.released.cluster import FIFTH, LIMIT_S, NAMES, for_releases, last_release
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]


@for_releases(FIFTH)
def test_an_old_node_refuses_the_limit_instead_of_ignoring_it(fresh, old):
    for node in NAMES:
        fresh.start(node, old)
    fresh.together()
    with dlm.connect(fresh.url("a")) as locks:
        with pytest.raises(dlm.NotSupported):
            locks.acquire("refused", max_hold=60)
        locks.acquire("refused", timeout=LIMIT_S).release()
    words = "run", "--url", fresh.url("a"), "--max-hold", "1m", "refused", "echo", "ran"
    with python("-m", "dlm", *words, stderr=subprocess.PIPE) as run:
        output, said = run.communicate(timeout=LIMIT_S)
    assert (run.returncode, output) == (125, "")
    assert "upgrade" in said


@last_release
def test_the_limit_of_an_upgraded_node_frees_the_lock_for_a_client_of_an_old_node(mixed):
    with dlm.connect(mixed.url("b")) as holder, dlm.connect(mixed.url("a")) as rival:
        held = holder.acquire("limited", max_hold=1, timeout=LIMIT_S)
        with rival.lock("limited", timeout=LIMIT_S):
            assert (held.valid, held.lost.reason) == (False, "max_hold")


@last_release
@pytest.mark.timing
@pytest.mark.timeout(300)
def test_the_limit_of_a_kept_lock_continues_at_a_node_that_was_rolled_back(fresh, old, today):
    for node in NAMES:
        fresh.start(node, today if node == "a" else old)
    fresh.together()
    assert today.run("vsync", "config", "set", "--url", fresh.url("a"), "timing.keep_ms=60000").returncode == 0
    until(lambda: all(fresh.status(node)["services"]["dlm"]["keep_ms"] == 60_000 for node in NAMES))
    with dlm.connect(fresh.url("a")) as holder, dlm.connect(fresh.url("b")) as rival:
        group = holder.acquire_all("one", "two", max_hold=LIMIT_S / 2, keep=True, timeout=LIMIT_S)
        fresh.leave("a")
        fresh.start("a", old)
        until(lambda: not any(each.parked for each in rival.holders("one", fresh=True)))
        assert group.valid
        with rival.all("one", "two", timeout=LIMIT_S):
            assert (group.valid, group.lost.reason) == (False, "max_hold")
