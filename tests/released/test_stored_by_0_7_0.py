"""The nodes of 0.7.0 continue with all that they have stored. Their clusters have calm timers."""

import contextlib
import json
from datetime import UTC, datetime

import pytest

import dlm
import vsync
from tests.released import samples_of_0_7_0 as samples
from tests.released.cluster import EIGHTH, LIMIT_S, with_addresses
from tests.released.samples_of_0_7_0 import BACKUP, CHOSEN, KILLED, ODD, OWNER, RAN, STOPPED
from tests.released.saved_tables import ENTRIES, check_kept, continued
from tests.released.stored_hosts import STORED_HOST, StoredHosts

pytestmark = pytest.mark.live

PORTS = {"p": 27851, "q": 27855, "r": 27859, "w": 27875}
DAY_S = 86_400


@contextlib.contextmanager
def running(part, *groups):
    """Start the nodes of a sample, one group after another."""
    with StoredHosts(EIGHTH, part) as hosts:
        hosts.set_date(datetime.fromtimestamp(RAN + DAY_S, UTC))
        for count, group in enumerate(groups, 1):
            for node in group:
                hosts.start(node)
            hosts.together("".join(groups[:count]))
        yield hosts
        hosts.check_logs()
        logs = "".join(log.read_text() for log in hosts.folder.glob("*/vsyncd.log"))
        assert not [event for event in ("saved_table_unusable", "copy_lost", "read_failed") if event in logs]


def ask(hosts, node, *words):
    return json.loads(hosts(node, *words, "--json"))


def locks_at(url):
    return contextlib.closing(dlm.Client(url, patience=LIMIT_S))


def runs(locks, name, day=0):
    return locks.once_per(name, DAY_S, id, clock=lambda: RAN + day * DAY_S, timeout=LIMIT_S)


def check_settings_and_keys(hosts, node, keep_ms):
    wanted = {"timing.keep_ms": keep_ms, "timing.token_ms": 3000, "timing.lease_ms": 5000}
    assert ask(hosts, node, "config", "show")["settings"].items() >= wanted.items()
    clients = ask(hosts, node, "clients", "ls")["clients"]
    assert [(row["name"], row["uid"]) for row in clients] == [("live", OWNER), ("other", 4246)]
    with pytest.raises(dlm.DLMError, match=r"revoked(?!\.key)"):
        dlm.connect(hosts.remote_url(node, "revoked.key"))


def check_members(hosts, node):
    assert hosts.votes(node) == dict.fromkeys("pqr", 1)
    wanted = {"enabled": True, "secret": CHOSEN["secret"], "expect": 3, "voters": 3}
    assert ask(hosts, node, "autopilot", "show").items() >= wanted.items()


def check_facts(hosts, node, stage):
    with (
        locks_at(hosts.remote_url(node, "live.key")) as locks,
        locks_at(hosts.remote_url(node, "other.key")) as other,
    ):
        with locks.lock("sample/new", timeout=90) as held:
            assert held.fence > CHOSEN["tokens"][stage - 1]
        spaces = {
            each.name: (
                each.uid,
                each.permissions,
                each.value_limit,
                each.lock_delay_ms,
                each.answer,
                each.recovery,
            )
            for each in locks.spaces()
        }
        assert spaces.pop("default")[3] == 250
        assert spaces == samples.SPACES
        clients = {"default": locks, "größe": locks.space("größe", create=False)}
        assert {name: locks.counter(name).value for name in samples.counters(stage)} == samples.counters(stage)
        assert [each.counter("sample/pages").add(timeout=LIMIT_S) for each in clients.values()] == [
            41 + stage,
            1001,
        ]
        assert locks.counter("sample/deleted").add(timeout=LIMIT_S) == 1
        for call in (
            lambda: other.counter("sample/pages").add(timeout=LIMIT_S),
            lambda: runs(other, "sample/nightly"),
            lambda: other.space("größe", create=False).try_lock("x"),
        ):
            with pytest.raises(dlm.PermissionDenied):
                call()
        for (space, name), record in samples.job_records(stage).items():
            assert clients[space].show(name, fresh=True).value == record
            assert [runs(clients[space], name, day) for day in (0, 1)] == [False, True]
        assert runs(locks, "sample/reset")
        groups = sorted(row.name for row in locks.ls("tooz/", fresh=True))
        assert groups == [b"tooz/group/\x00\xffraw", b"tooz/group/workers"]


def check_states(hosts, node, stage):
    rows = ask(hosts, node, "states", "ls")["states"]
    assert {row["name"]: (row["permissions"], row["version"]) for row in rows} == samples.STATES
    assert {(row["owner"], row["group"], row["lost"]) for row in rows} == {(OWNER, OWNER, "")}
    with (
        vsync.connect(hosts.remote_url(node, "live.key")) as owner,
        vsync.connect(hosts.remote_url(node, "other.key")) as other,
    ):
        assert samples.check_dictionary_and_journal(owner, stage) == CHOSEN["generations"]
        small = (other, "sample/imported", ENTRIES | {"later": 1}), (owner, ODD, {}), (owner, "sample/deleted", {})
        for client, name, entries in small:
            with vsync.ReplicatedDict(client, name) as shared:
                assert shared.copy(timeout=LIMIT_S) == entries
        with pytest.raises(vsync.RequestFailed), vsync.ReplicatedDict(other, "sample/dict") as shared:
            shared.copy(timeout=LIMIT_S)
        with pytest.raises(vsync.OutdatedMember), samples.Journal().open(owner, version=1) as replica:
            replica.sync(LIMIT_S)
        for name in ("sample/dict", "sample/journal"):  # the older checkpoint and its log must give the same
            hosts(node, "states", "discard", name)
        samples.check_dictionary_and_journal(owner, stage)
        with vsync.ReplicatedDict(owner, "sample/dict") as shared:
            shared.set("new", 1, timeout=LIMIT_S)


def check_doubt(hosts, node):
    url = hosts.remote_url(node, "live.key")
    with locks_at(url) as locks, pytest.raises(dlm.InvalidRequest) as refusal:
        locks.counter("sample/pages").add(timeout=90)
    assert refusal.value.code == "outdated"
    with (
        vsync.connect(url) as client,
        pytest.raises(vsync.StateLost),
        vsync.ReplicatedDict(client, "sample/dict") as shared,
    ):
        shared.copy(timeout=LIMIT_S)


def test_killed_nodes_continue_with_all_confirmed_writes():
    """Node r lacks the last writes, and q has them only in its files ``*.db-wal``."""
    with running("killed", "rq") as hosts:
        check_settings_and_keys(hosts, "r", keep_ms=4000)
        check_members(hosts, "r")
        check_states(hosts, "r", KILLED)
        check_facts(hosts, "r", KILLED)
        hosts.start("p")
        hosts.together("pqr")


def test_stopped_nodes_continue_with_their_lock_table_too():
    """Only p and q have a saved lock table."""
    with running("stopped", "pq", "r") as hosts:
        check_settings_and_keys(hosts, "p", keep_ms=600_000)
        check_members(hosts, "p")
        exclusive, long, first, second, in_vault = CHOSEN["held"]
        kept = {
            "sample/held": [("first", "EX", exclusive)],
            "sample/größe " + "n" * 280: [("first", "EX", long)],
            "sample/shared": [("first", "PR", first), ("second", "PR", second)],
        }
        with continued(hosts.url("p"), {}) as locks, locks.space("vault", create=False) as vault:
            check_kept(locks, kept)
            check_kept(vault, {"sample/held": [("first", "PW", in_vault)]})
            for client, value in ((locks, b"\x00\xffversion 41"), (vault, bytes(range(256)) * 12)):
                with client.shared("sample/value", timeout=LIMIT_S) as held:
                    assert (held.value, held.value_valid, held.fence > in_vault) == (value, True, True)
            licences = locks.semaphore("sample/licences", 3)
            with licences.try_acquire() as permit:
                assert (permit.number, licences.try_acquire()) == (CHOSEN["free_permit"], None)
            leader = locks.election("sample/election").leader()
            assert (leader.identity, leader.term) == ("größe-1", CHOSEN["term"])
        check_states(hosts, "p", STOPPED)
        check_facts(hosts, "p", STOPPED)
        seeds = "--seeds", ",".join(f"{hosts.host}:{PORTS[node]}" for node in "pqr"), "--secret-file", "join.secret"
        options = "--address", f"{hosts.host}:{PORTS['p']}", "--expect", "3", "--voters", "3"
        assert not ask(hosts, "p", "up", *options, *seeds)["changed"]


def test_upgraded_nodes_continue_with_what_they_have_imported():
    record = {"sample/nightly": "ran 2027-01-05T11:14:23.423702Z at node p"}
    with running("upgraded", "pq", "r") as hosts, continued(hosts.url("p"), record) as locks:
        assert locks.counter("sample/jobs").value == 42
        with vsync.connect(hosts.url("p")) as client, vsync.ReplicatedDict(client, "sample/dict") as shared:
            assert shared.copy(timeout=LIMIT_S) == ENTRIES | {"later": 2}
            assert shared.generation == CHOSEN["former_generation"]


def test_a_restored_node_refuses_facts_and_states_until_the_loss_is_accepted():
    with running("restored", "v") as hosts:
        check_doubt(hosts, "v")
        assert ask(hosts, "v", "states", "ls")["doubt"]


def test_the_backup_and_the_exports_restore_a_cluster(today):
    with running("exports") as hosts:
        hosts("w", "restore", hosts.backup(), "--yes", "--address", f"{hosts.host}:{PORTS['w']}")
        check_settings_and_keys(hosts, "w", keep_ms=4000)
        check_doubt(hosts, "w")
        url = hosts.remote_url("w", "live.key")
        imports = [("vsync", "states", "import", path, "-u", url) for path in (hosts.folder / "exports").iterdir()]
        for words in imports:
            done = today.run(*words)
            assert done.returncode == 0, done.stderr
        hosts("w", "recover", "--yes")
        with vsync.connect(url) as client:
            samples.check_dictionary_and_journal(client, BACKUP)
        check_facts(hosts, "w", BACKUP)


def test_an_embedded_node_continues_with_its_data_and_its_limits():
    with StoredHosts(EIGHTH, "embedded") as hosts:
        config, record = hosts.folder / "embedded/node.toml", hosts.folder / "embedded/state/record"
        config.write_text(config.read_text().replace(STORED_HOST, hosts.host))
        record.write_bytes(with_addresses(record.read_bytes(), {STORED_HOST: hosts.host}))
        with vsync.Node(config=config) as node, vsync.ReplicatedDict(node, "sample/dict") as shared:
            assert shared.copy(timeout=LIMIT_S) == {"starts": 1}
            with locks_at(node) as locks:
                assert locks.counter("sample/pages").add(timeout=LIMIT_S) == 8
            with pytest.raises(vsync.RequestFailed) as refusal, vsync.ReplicatedDict(node, "second") as second:
                second.copy(timeout=LIMIT_S)
            assert refusal.value.code == "quota"
