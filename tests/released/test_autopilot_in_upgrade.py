"""Autopilot while a managed cluster of the last release is upgraded."""

import pytest

import dlm
from tests.managed.seeded import SeededHosts
from tests.released.cluster import FIFTH, LIMIT_S, last_release
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, last_release]


def test_hosts_of_both_releases_join_a_mixed_ring_with_a_new_secret(old, today):
    with SeededHosts() as hosts:

        def use(package):
            hosts.env = package.env | {"VSYNC_SECRET": hosts.env["VSYNC_SECRET"]}

        use(old)
        hosts.found(names="ab", expect=2)
        hosts.stop("a")
        use(today)
        hosts.start("a")
        hosts.settled("ab")
        hosts.new_secret()
        hosts("a", "autopilot", "set", "--expect", "3", "--remove-after", "1h", "--secret-variable")
        hosts.together("ab")
        assert hosts.ask("b", "autopilot", "show")["remove_after_ms"] == 3_600_000
        hosts.up_together("c", seeds="b")
        hosts.settled("abc")
        use(old)
        hosts.up_together("d", seeds="a")
        hosts.settled("abcd")


@pytest.mark.parametrize(
    "text", ["/var/run/secrets/vsync/join.secret", "# Ours\nVSYNC_SECRET=5f0c9b1e7a3d48c2b6e19f04d7a8c35e\nA=1\n"],
    ids=["path", "env file"],
)  # fmt: skip
def test_a_cluster_that_took_a_text_literally_still_admits_its_hosts(installed, old, today, text):
    with SeededHosts() as hosts:
        hosts.env = installed(FIFTH).env | {"VSYNC_SECRET": text}
        hosts.found(names="a", expect=1)
        hosts.stop("a")
        hosts.env = old.env | {"VSYNC_SECRET": text}
        hosts.start("a")
        hosts.settled("a")
        hosts.env = today.env | {"VSYNC_SECRET": text}
        hosts.up_together("b", seeds="a", expect=1)
        assert "join_secret_guessable" in hosts.log("b")
        assert "easy to guess" in hosts.attempt("b", "up", "--seeds", hosts.address("a")).stderr
        assert (hosts.folder / "b/state/seeds").read_bytes().startswith(b"vsync-seeds-1")
        assert not hosts.ask("b", "autopilot", "set", "--secret-variable")["changed"]
        hosts.env = old.env | {"VSYNC_SECRET": text}
        hosts.up_together("c", seeds="b", expect=1)
        hosts.settled("abc")


def test_a_rolling_upgrade_loses_no_lock_and_a_mixed_ring_hands_votes_over(old, today):
    with SeededHosts() as hosts:

        def use(package):
            hosts.env = package.env | {"VSYNC_SECRET": hosts.env["VSYNC_SECRET"]}

        use(old)
        hosts.found("--remove-after", "10m")
        with dlm.connect(hosts.url("a")) as locks, locks.lock("x", timeout=LIMIT_S) as held:
            fence = held.fence
            use(today)
            for name in "ab":
                hosts.stop(name)
                hosts.start(name)
                hosts.settled("abc")

            assert hosts.ask("a", "autopilot", "set", "--voters", "3")["voters"] == 3
            use(old)
            hosts.up_together("d", seeds="ab")
            until(lambda: hosts.votes("a") == {"a": 1, "b": 1, "c": 1, "d": 0}, "the standby")
            hosts.stop("c")
            until(lambda: hosts.votes("a") == {"a": 1, "b": 1, "c": 0, "d": 1}, "the handover")
            use(today)
            hosts.start("c")
            hosts("a", "autopilot", "set", "--voters", "0")
            hosts.settled("abcd")
            until(lambda: held.valid, "the lock")
            assert held.fence == fence
