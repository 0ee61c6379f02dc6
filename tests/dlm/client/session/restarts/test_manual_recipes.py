"""A leader, and the sharding workers to which docs/recipes.md refers."""

import os
import subprocess
import sys

import pytest

import vsync
from tests.dlm.client.session.restarts.site import KEEP_MS, LONG_S
from tests.repo.pages import PROGRAMS, ROOT, blocks
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

pytestmark = [pytest.mark.live, pytest.mark.long]

LEADER, _ = blocks(PROGRAMS, "python")[0]
WORKER = (ROOT / "configs/examples/sharding.py").read_text()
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
    shards = [f"shards/{number}" for number in range(32)]

    def worker(number, url):
        """With fixed ids, workers 1 to 3 have known shares. The remote one is another user."""
        program = WORKER.replace("data=self.id", "data=self.id, permissions=0o666")
        return start(site, program.replace("uuid.uuid4().bytes", f"b'{number}'"), url)

    def tokens(*shares):
        """Wait until the workers own so many shards each. Return the fencing tokens of all shards."""

        def balanced():
            holders = {shard: holder for shard in shards for holder in observer.holders(shard) or ()}
            sessions = [(holder.node, holder.session) for holder in holders.values()]
            fences = {(shard, holder.fence) for shard, holder in holders.items()}
            return sorted(map(sessions.count, set(sessions))) == sorted(shares) and fences

        return until(balanced, f"shares of {shares}", BEFORE_KEEP_TIME_S)

    local = worker(1, site.cluster["a"].url)
    worker(2, site.cluster["b"].url)
    of_two = tokens(13, 19)
    remote = worker(3, site.url(*"abc"))
    of_three = tokens(9, 14, 9)
    assert len(of_three - of_two) == 9
    for node in "abc":
        site.restart(node)
    until(lambda: len(workers_in_group(site)) == 3)
    assert tokens(9, 14, 9) == of_three
    local.kill()
    assert len(tokens(19, 13) - of_three) == 9
    remote.terminate()
    assert remote.wait(LONG_S) == 0
    tokens(32)


def workers_in_group(site):
    with vsync.connect(site.cluster["c"].url) as client:
        return client.groups().get("shard-workers", ())
