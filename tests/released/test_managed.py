"""The managed cluster that a release has stored: key stores, settings, keys, invitations, seeds and its backup."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import dlm
import vsync
from tests.managed.hosts import Hosts
from tests.released.cluster import (
    FIFTH,
    FOURTH,
    LIMIT_S,
    SIXTH,
    for_releases,
    has_operator_rights,
    managed_releases,
    saving_releases,
)
from tests.released.stored_hosts import StoredHosts
from tests.waiting import until
from vsync.cluster.seeds.disk import Disk

pytestmark = pytest.mark.live

BACKUP_KEEP_MS = 9000


class Known(NamedTuple):
    """What the release reported about its cluster."""

    key: str  #: the fingerprint of the rotated cluster key
    fence: int  #: the last fencing token
    expiry: datetime  #: the day on which the invitations expire
    answer: str  #: the setting ``locks.answer``
    clients: list[tuple[str, int, bool]]  #: name, user, and whether the key has operator rights
    keep_ms: int = BACKUP_KEEP_MS  #: the setting ``timing.keep_ms``
    backup_keep_ms: int = BACKUP_KEEP_MS  #: the same setting in the backup
    standbys: tuple[str, ...] = ()  #: the nodes without a vote

    @property
    def nodes(self) -> list[str]:
        return [*NODES, *self.standbys]


class Autopilot(NamedTuple):
    """What the hosts of a release were given by ``vsync up``."""

    secret: str  #: the fingerprint of the join secret
    seeds: dict[str, int]  #: the ports of the hosts that founded the cluster
    later_seeds: dict[str, int]  #: the same for the cluster of the waiting host
    later_secret: str  #: the file with its join secret
    voters: int = 0


KNOWN = {
    "68a3f4d": Known(
        "7243dd12", 405058790887522305, datetime(2027, 1, 26, tzinfo=UTC), "delivery", [("live", 4244, False)]
    ),
    "e4889033": Known(
        "572bb1f0",
        406060596304281599,
        datetime(2027, 1, 29, tzinfo=UTC),
        "stable",
        [("live", 4244, False), ("operator", 4247, True)],
    ),
    "74ccb8c2": Known(
        "f5a97054",
        406984834611675138,
        datetime(2027, 1, 31, tzinfo=UTC),
        "stable",
        [("live", 4244, False), ("operator", 4247, True)],
        keep_ms=120_000,
    ),
    "62f31b4c": Known(
        "1351f049",
        407902553158713345,
        datetime(2027, 2, 3, tzinfo=UTC),
        "stable",
        [("live", 4244, False), ("operator", 4247, True)],
        keep_ms=120_000,
        backup_keep_ms=20_000,
        standbys=("standby",),
    ),
}
AUTOPILOT = {
    "74ccb8c2": Autopilot(
        "751e7a2d", {"p": 27674, "q": 27678, "r": 27682}, {"waiting": 27690, "second": 27694}, "former.secret"
    ),
    "62f31b4c": Autopilot(
        "16c8d80d", {"p": 27774, "q": 27778, "r": 27782}, {"waiting": 27790, "second": 27794}, "later.env", voters=3
    ),
}
#: By folder in ``literal/``: the port of the node, and the value that ``$VSYNC_SECRET`` had.
LITERAL = {
    "path": (27702, "/var/run/secrets/vsync/join.secret"),
    "env-file": (27706, "# Ours\nVSYNC_SECRET=5f0c9b1e7a3d48c2b6e19f04d7a8c35e\nA=1\n"),
}
NODES = "pqr"
MOVED_TO, RESTORED_AT = 27586, 27594  #: ports: that of r since its move, and an unused one
NEWCOMER_AT, LONE_AT, STANDBY_AT = 27698, 27810, 27814


def ask(hosts: Hosts, node: str, *words: str) -> dict[str, Any]:
    return json.loads(hosts(node, *words, "--json"))


@pytest.fixture
def stored(release: Path) -> Iterator[StoredHosts]:
    """The stored cluster, running the current code on the day before its invitations expire."""
    with StoredHosts(release) as hosts:
        known = KNOWN[release.name]
        hosts.set_date(known.expiry - timedelta(days=1))
        for node in known.nodes:
            hosts.start(node)
        hosts.calm_down(known.nodes)
        yield hosts
        hosts.check_logs()


def check_settings_and_client_keys(hosts: StoredHosts, nodes: str, known: Known) -> None:
    for node in nodes:
        settings = ask(hosts, node, "config", "show")["settings"]
        assert (settings["timing.keep_ms"], settings["locks.answer"]) == (known.keep_ms, known.answer)
        clients = ask(hosts, node, "clients", "ls")["clients"]
        assert [(row["name"], row["uid"], row["operator"]) for row in clients] == known.clients
        with (
            closing(dlm.connect(hosts.remote_url(node, "live.key"))) as locks,
            locks.lock("x", timeout=LIMIT_S) as held,
        ):
            assert held.fence > known.fence
        with pytest.raises(dlm.DLMError, match=r"revoked(?!\.key)"):
            dlm.connect(hosts.remote_url(node, "revoked.key"))
        for name, _, is_operator in known.clients:
            assert has_operator_rights(hosts.remote_url(node, f"{name}.key")) == is_operator


@managed_releases
def test_stored_settings_and_keys_stay_in_force(release: Path, stored: StoredHosts) -> None:
    """In the cluster of 68a3f4d, node r missed the revocation, so it must first fetch the newer key store."""
    known = KNOWN[release.name]
    assert stored.votes("p") == dict.fromkeys(NODES, 1) | dict.fromkeys(known.standbys, 0)
    check_settings_and_client_keys(stored, NODES, known)
    assert [row["key"] for row in ask(stored, "p", "keys", "show")["nodes"]] == [known.key] * len(known.nodes)


@managed_releases
def test_a_stored_invitation_admits_a_host_unless_revoked_or_expired(release: Path, stored: StoredHosts) -> None:
    expiry = KNOWN[release.name].expiry
    assert "has been revoked" in stored.refusal("s", "join", stored.invitation("revoked"))
    stored.set_date(expiry + timedelta(days=1))
    assert "invitation expired at" in stored.refusal("s", "join", stored.invitation("open"))
    stored.set_date(expiry - timedelta(days=1))
    stored("s", "join", stored.invitation("open"))
    stored.together([*KNOWN[release.name].nodes, "s"])


@for_releases(FOURTH)
def test_the_stored_record_of_the_only_copy_at_a_moved_node_bars_an_empty_state(release: Path) -> None:
    with StoredHosts(release) as hosts:
        for node in NODES:
            hosts.start(node)
        hosts.calm_down(NODES)
        with vsync.connect(hosts.url("p")) as client:
            with vsync.ReplicatedDict(client, "sample/new") as new:
                new.set("key", 1, timeout=LIMIT_S)
            with vsync.ReplicatedDict(client, "sample/dict") as lost, pytest.raises(vsync.StateLost):
                lost.copy(timeout=LIMIT_S)
        addresses = {row["name"]: row["addresses"] for row in ask(hosts, "q", "nodes")["nodes"]}
        assert list(addresses) == list(NODES)
        assert addresses["r"] == [f"{hosts.host}:{MOVED_TO}"]


@for_releases(FOURTH, FIFTH)
def test_a_removed_node_remembers_its_removal(release: Path) -> None:
    """It runs alone, so only its own disk can tell it."""
    with StoredHosts(release) as hosts:
        hosts.start("gone")

        def codes() -> set[str]:
            return {row["code"] for row in json.loads(hosts.attempt("gone", "check", "--json").stdout)["findings"]}

        until(lambda: "removed" in codes(), "the finding")
        assert not hosts.status("gone")["view"]["primary"]
        assert "state_repaired" not in (hosts.folder / "gone/vsyncd.log").read_text()


@for_releases(SIXTH)
def test_a_node_that_was_removed_after_its_crash_learns_of_that(stored: StoredHosts) -> None:
    stored.launch("gone")
    log = stored.folder / "gone/vsyncd.log"
    until(lambda: log.exists() and "was removed" in log.read_text(), "the news of the removal")


@for_releases(FOURTH, FIFTH, SIXTH)
def test_the_stored_backup_restores_settings_and_client_keys(release: Path) -> None:
    with StoredHosts(release) as hosts:
        hosts("t", "restore", hosts.backup(), "--yes", "--address", f"{hosts.host}:{RESTORED_AT}")
        hosts.calm_down("t")
        known = KNOWN[release.name]
        check_settings_and_client_keys(hosts, "t", known._replace(keep_ms=known.backup_keep_ms))


def up(hosts: StoredHosts, name: str, port: int, secret: str, seeds: dict[str, int], *words: str) -> Any:
    """Run ``vsync up`` with a stored join secret, and return its JSON output. It waits unless told otherwise."""
    addresses = ",".join(f"{hosts.host}:{each}" for each in seeds.values())
    place = "--address", f"{hosts.host}:{port}", "--seeds", addresses, "--secret-file", secret
    done = hosts.attempt(name, "up", *place, "--json", "--wait", "90s", *words)
    assert done.returncode in (0, 3), done.stderr
    return json.loads(done.stdout)


@saving_releases
def test_autopilot_continues_with_its_stored_settings_seeds_and_join_secret(
    release: Path, stored: StoredHosts
) -> None:
    secret, seeds, *_, voters = AUTOPILOT[release.name]
    wanted = {"enabled": True, "secret": secret, "expect": 3, "voters": voters, "remove_after_ms": 30 * 86_400_000}
    for node in NODES:
        assert ask(stored, node, "autopilot", "show").items() >= wanted.items()
    options = "--expect", "3", "--remove-after", "30d", *(("--voters", str(voters)) if voters else ())
    assert not up(stored, "p", seeds["p"], "join.secret", seeds, *options)["changed"]

    newcomer = "--cluster", "released-managed"
    assert not up(stored, "t", NEWCOMER_AT, "former.secret", seeds, *newcomer, "--wait", "0")["ready"]
    until(lambda: "not accept" in Disk(stored.folder / "t/state").why_waiting(), "the refusal of the former secret")
    assert up(stored, "t", NEWCOMER_AT, "join.secret", seeds, *newcomer)["ready"]
    stored.together([*KNOWN[release.name].nodes, "t"])


@saving_releases
def test_a_waiting_host_founds_a_cluster_with_its_second_seed(release: Path) -> None:
    """It does so only if its pledge says that it has never been a node."""
    options = "--cluster", "released-later", "--expect", "2", "--remove-after", "90m", "--leave-on-stop"
    seeds, secret = AUTOPILOT[release.name].later_seeds, AUTOPILOT[release.name].later_secret
    with StoredHosts(release) as hosts:
        hosts.launch("waiting")
        until(Disk(hosts.folder / "waiting/state").why_waiting, "the wait")
        assert not up(hosts, "waiting", seeds["waiting"], secret, seeds, *options, "--wait", "0")["changed"]
        assert up(hosts, "second", seeds["second"], secret, seeds, *options)["ready"]
        hosts.together(list(seeds))
        hosts.check_logs()


@for_releases(SIXTH)
def test_the_only_node_of_a_cluster_continues_with_its_autopilot(release: Path) -> None:
    wanted = {"enabled": True, "secret": "6dd840c8", "expect": 1, "voters": 0}
    with StoredHosts(release) as hosts:
        hosts.start("lone")
        hosts.together(["lone"])
        assert ask(hosts, "lone", "autopilot", "show").items() >= wanted.items()
        options = "--cluster", "released-lone", "--expect", "1"
        assert not up(hosts, "lone", LONE_AT, "lone/join.secret", {"lone": LONE_AT}, *options)["changed"]
        hosts.check_logs()


@for_releases(FIFTH)
@pytest.mark.parametrize("name", LITERAL)
def test_a_cluster_that_took_a_text_literally_still_admits_its_hosts(release: Path, name: str) -> None:
    port, text = LITERAL[name]
    with StoredHosts(release, "literal") as hosts:
        hosts.env["VSYNC_SECRET"] = text
        hosts.start(name)
        hosts.calm_down([name])
        seeds = "--seeds", f"{hosts.host}:{port}"
        hosts("t", "up", "--address", f"{hosts.host}:{NEWCOMER_AT}", *seeds, "--expect", "1", "--wait", "90s")
        hosts.together([name, "t"])
        assert "join_secret_guessable" in (hosts.folder / "t/vsyncd.log").read_text()
        assert (
            "easy to guess" in hosts.attempt("t", "up", "--address", f"{hosts.host}:{NEWCOMER_AT}", *seeds).stderr
        )
        assert not ask(hosts, "t", "autopilot", "set", "--secret-variable")["changed"]


@for_releases(SIXTH)
def test_the_stored_marker_keeps_a_host_without_a_disk_from_founding_a_cluster(release: Path) -> None:
    """Both hosts have a declared configuration and no state directory. Only the marker tells them apart."""
    ports = {"r": AUTOPILOT[release.name].seeds["r"], "standby": STANDBY_AT}
    with StoredHosts(release) as hosts:
        (hosts.folder / "standby/vsyncd.toml.used").unlink()
        for name, port in ports.items():
            shutil.rmtree(hosts.folder / name / "state")
            up(hosts, name, port, "join.secret", {name: port}, "--expect", "1", "--wait", "0")
        hosts.together(["standby"])
        assert Disk(hosts.folder / "r/state").read_pledge().former
        assert not (hosts.folder / "r/state/key_store").exists()
