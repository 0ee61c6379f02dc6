"""The managed cluster of 0.6.0 continues with all that it has stored. Its host ``standby`` never votes."""

import json
from datetime import UTC, datetime

import pytest

import dlm
from tests.released.cluster import LIMIT_S, SEVENTH
from tests.released.saved_tables import check_kept, check_snapshots, continued
from tests.released.stored_hosts import StoredHosts
from tests.waiting import until

pytestmark = pytest.mark.live

VOTES = {"p": 1, "q": 1, "r": 1, "standby": 0}
PORTS = {"p": 27821, "q": 27825, "r": 27829, "standby": 27833, "t": 27841}
FIRST_FENCE, LAST_FENCE = 408367453303734273, 408367453303734538
RAN = datetime(2027, 1, 5, 11, 14, 23, 423702, UTC)  #: when both periodic jobs ran
DAY_S = 86_400


@pytest.fixture
def hosts():
    """Only p and q have a saved lock table."""
    with StoredHosts(SEVENTH) as hosts:
        hosts.set_date(RAN)
        for started, members in ((["p", "q"], ["p", "q"]), (["r", "standby"], list(VOTES))):
            for node in started:
                hosts.start(node)
            hosts.together(members)
        yield hosts
        hosts.check_logs()


def ask(hosts, node, *words):
    return json.loads(hosts(node, *words, "--json"))


def check_settings_and_keys(hosts, node, keep_ms):
    wanted = {"timing.keep_ms": keep_ms, "timing.token_ms": 3000, "timing.lease_ms": 5000}
    assert ask(hosts, node, "config", "show")["settings"].items() >= wanted.items()
    assert [(row["name"], row["uid"]) for row in ask(hosts, node, "clients", "ls")["clients"]] == [("live", 4244)]
    with dlm.connect(hosts.remote_url(node, "live.key")) as locks, locks.lock("x", timeout=90) as held:
        assert held.fence > FIRST_FENCE
    with pytest.raises(dlm.DLMError, match=r"revoked(?!\.key)"):
        dlm.connect(hosts.remote_url(node, "revoked.key"))


def test_the_lock_table_and_the_snapshots_continue(hosts):
    records = {
        "sample/nightly": "ran 2027-01-05T11:14:23.423702Z at node p",
        "sample/mail": "ran 2027-01-05T11:14:23.423702Z (unfinished) at node p",
    }
    kept = {
        "sample/held": [("first", "EX", FIRST_FENCE)],
        "sample/größe " + "n" * 280: [("first", "EX", 408367453303734299)],
        "sample/shared": [("first", "PR", 408367453303734325), ("second", "PR", 408367453303734351)],
        "sample/last": [("first", "EX", LAST_FENCE)],
    }
    with continued(hosts.url("p"), records) as locks, locks.space("vault", create=False) as vault:
        check_kept(locks, kept)
        check_kept(vault, {"sample/held": [("first", "PW", 408367453303734352)]})
        (space,) = (each for each in locks.spaces() if each.name == "vault")
        options = space.uid, space.permissions, space.value_limit, space.lock_delay_ms, space.answer
        assert options == (0, 0o666, 4096, 7000, "stable")
        for client, value in ((locks, b"\x00\xffversion 41"), (vault, bytes(range(256)) * 12)):
            with client.shared("sample/value", timeout=LIMIT_S) as held:
                assert (held.value, held.value_valid, held.fence > LAST_FENCE) == (value, True, True)
        with locks.counter("sample/jobs") as counter:
            assert counter.add() == 42
        for name in records:
            for now, is_due in ((RAN.timestamp(), False), (RAN.timestamp() + DAY_S, True)):
                assert locks.once_per(name, DAY_S, id, clock=lambda now=now: now, timeout=LIMIT_S) == is_due

    check_snapshots(hosts)


def test_settings_keys_and_autopilot_stay_in_force(hosts):
    assert hosts.votes("p") == VOTES
    check_settings_and_keys(hosts, "p", keep_ms=600_000)
    wanted = {"enabled": True, "secret": "7a841b67", "expect": 3, "voters": 3}
    assert ask(hosts, "p", "autopilot", "show").items() >= wanted.items()
    seeds = "--seeds", ",".join(f"{hosts.host}:{PORTS[node]}" for node in "pqr"), "--secret-file", "join.secret"
    for node, options in (("p", ("--expect", "3", "--voters", "3")), ("standby", ("--no-vote",))):
        assert not ask(hosts, node, "up", "--address", f"{hosts.host}:{PORTS[node]}", *seeds, *options)["changed"]

    hosts("t", "up", "--address", f"{hosts.host}:{PORTS['t']}", *seeds, "--cluster", "released", "--wait", "90s")
    hosts.together([*VOTES, "t"])
    hosts.stop("r")
    until(lambda: hosts.votes("p") == VOTES | {"r": 0, "t": 1}, "the vote of r at the newcomer, not at the standby")


def test_the_backup_restores_settings_and_keys():
    with StoredHosts(SEVENTH) as hosts:
        hosts.set_date(RAN)
        hosts("t", "restore", hosts.backup(), "--yes", "--address", f"{hosts.host}:{PORTS['t']}")
        check_settings_and_keys(hosts, "t", keep_ms=20_000)
