"""A cluster with ``--voters`` is upgraded from the last release, and goes back to it."""

import contextlib

import pytest

import dlm
from tests.managed.seeded import SeededHosts
from tests.released.cluster import LIMIT_S, last_release
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, last_release]

VOTERS = ("--voters", "3")
VOTES = {"a": 1, "b": 1, "c": 1, "d": 0}


class Hosts(SeededHosts):
    def use(self, package):
        self.env = package.env | {"VSYNC_SECRET": self.env["VSYNC_SECRET"]}

    def restart(self, name):
        """One step of a rolling upgrade. All votes must be where they were when the node is ready."""
        self("a", "status", "--ready", "--wait", "60s")
        self(name, "stop")
        self(name, "start")
        self(name, "status", "--ready", "--wait", "60s")
        self.together("abcd")
        assert self.votes(name) == VOTES

    @contextlib.contextmanager
    def holding_locks(self):
        """A program on each host holds a lock, which must be the same grant at the end."""
        with contextlib.ExitStack() as stack:
            clients = {name: stack.enter_context(dlm.connect(self.url(name), patience=None)) for name in "abcd"}
            locks = [stack.enter_context(each.lock(name, timeout=LIMIT_S)) for name, each in clients.items()]
            fences = [held.fence for held in locks]
            yield
            until(lambda: all(held.valid for held in locks), "the locks")
            assert [held.fence for held in locks] == fences


@pytest.fixture
def hosts():
    with Hosts() as hosts:
        yield hosts


def test_a_rolling_upgrade_with_a_standby_loses_no_lock_and_no_vote(hosts, old, today):
    hosts.use(old)
    hosts.found(*VOTERS)
    hosts.up_together("d", *VOTERS)
    with hosts.holding_locks():
        hosts.use(today)
        for name in "adbc":
            hosts.restart(name)
    assert hosts.answer("a")["key_store"]["autopilot"]["standbys"] == [4]


def test_no_host_is_kept_from_voting_while_a_member_runs_the_last_release(hosts, old, today):
    hosts.use(old)
    hosts.found(*VOTERS)
    hosts.up_together("d", *VOTERS)
    hosts.use(today)
    hosts.up("e", "--no-vote")
    hosts.waits("e", "install the same release")
    hosts.restart("a")
    assert "first upgrade" in hosts.refusal("a", "nodes", "set", "d", "--votes", "0")
    hosts.waits("e", "first upgrade")
    hosts.stop("e")
    hosts("a", "nodes", "set", "c", "--votes", "0")  # the last release accepts this for a voter
    until(lambda: hosts.votes("a") == {"a": 1, "b": 1, "c": 0, "d": 1}, "the vote of the standby")


def test_going_back_by_the_changelog_loses_no_lock_and_gives_no_vote(hosts, old, today):
    hosts.use(today)
    hosts.found(*VOTERS)
    hosts.up_together("d", *VOTERS, "--no-vote")
    with hosts.holding_locks():
        hosts.up_together("d", *VOTERS)  # "repeat vsync up without it on each such host"
        hosts.use(old)
        for name in "dabc":
            hosts.restart(name)
    hosts("a", "autopilot", "set", "--voters", "0")
    store = hosts.answer("a")["key_store"]
    assert (hosts.votes("a"), store["votes_due"], store["autopilot"]["standbys"]) == (VOTES, [], [])
    assert {row["version"] for row in hosts.answer("a")["facts"]} == {"0.5.0"}


def test_standbys_of_the_last_release_get_votes_before_a_stop_would_end_the_quorum(hosts, old, today):
    hosts.use(old)
    hosts.found(*VOTERS)
    hosts.up_together("de", *VOTERS)
    hosts.use(today)
    hosts("b", "stop")
    hosts("b", "start")
    hosts("b", "status", "--ready", "--wait", "60s")
    hosts.together("abcde")
    hosts.stop("a")
    hosts.stop("b")
    hosts.together("cde")
    hosts.start("b")  # its announcement has lapsed, so the old members move the votes back
    hosts.start("a")
    hosts.together("abcde")
    until(lambda: hosts.votes("c") == VOTES | {"e": 0}, "the former votes")
