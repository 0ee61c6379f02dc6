"""The leader and the workers with shards of the manual."""

import os
import subprocess
import sys

import pytest

from tests.dlm.client.session.restarts.site import KEEP_MS, LONG_S
from tests.repo.pages import PROGRAMS, ROOT, blocks
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

pytestmark = [pytest.mark.live, pytest.mark.long]

LEADER, _ = blocks(PROGRAMS, "python")[0]
WORKER = next(text for text, _ in blocks(ROOT / "docs/workers.md", "python") if "signal.signal" in text)
BEFORE_KEEP_TIME_S = KEEP_MS / 2000


def start(site, program, url):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    environment = os.environ | {"VSYNC_URL": url}
    child = subprocess.Popen(
        [sys.executable, "-uc", program], env=environment, preexec_fn=die_with_parent(), **pipes
    )
    site.stack.enter_context(child)
    site.stack.callback(child.kill)
    return child


def test_a_remote_leader_finishes_its_work_after_sigterm_and_hands_over(site):
    election = site.local("c").election("scheduler")
    leader = start(site, LEADER.replace(" pass ", " print('working'); input(); term.check() "), site.url("a"))
    assert leader.stdout.readline().startswith("leading")
    assert leader.stdout.readline() == "working\n"
    standby = start(site, LEADER, site.url("b"))
    until(election.candidates)
    leader.terminate()
    standby.terminate()
    assert (standby.communicate(timeout=LONG_S)[0], standby.returncode) == ("", 0)
    assert election.leader() is not None
    assert (leader.communicate("\n", LONG_S)[0], leader.returncode) == ("stepping down: stopped\n", 0)
    election.campaign(BEFORE_KEEP_TIME_S).resign()


def test_shards_follow_the_workers_and_stay_through_a_rolling_restart(site):
    observer = site.local("c", patience=LONG_S)

    def tokens(*shares):
        """Wait until the workers own so many shards each. Return the fencing tokens of all shards."""

        def balanced():
            rows = [row for row in observer.ls("orders/shards/permits/") if row.holders]
            sessions = [(row.holders[0].node, row.holders[0].session) for row in rows]
            fences = {(row.name, row.holders[0].fence) for row in rows}
            return sorted(map(sessions.count, set(sessions))) == sorted(shares) and fences

        return until(balanced, f"shares of {shares}", BEFORE_KEEP_TIME_S)

    local = start(site, WORKER, site.cluster["a"].url)
    start(site, WORKER, site.cluster["b"].url)
    of_two = tokens(32, 32)
    remote = start(site, WORKER, site.url(*"abc"))
    of_three = tokens(22, 21, 21)
    assert len(of_three - of_two) == 21
    for node in "abc":
        site.restart(node)
    assert tokens(22, 21, 21) == of_three
    local.kill()
    assert len(tokens(32, 32) - of_three) in (21, 22)
    remote.terminate()
    assert remote.wait(LONG_S) == 0
    tokens(64)
