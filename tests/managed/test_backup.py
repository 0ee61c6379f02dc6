"""``vsync backup`` and ``vsync restore`` on real daemons."""

import json
import os
import shutil
import signal
import ssl
import stat
import subprocess
from contextlib import closing
from dataclasses import replace

import msgpack
import pytest

import dlm
import vsync
from tests.managed.hosts import VSYNC, Hosts
from tests.vsync.backup.files import read_backup
from tests.vsync.recovery.procedures import commands_of
from tests.waiting import until
from vsync.backup.file import open_backup
from vsync.cluster.keystore.contents import MAX_BYTES, Client
from vsync.ipc.framing import MAX_IPC_FRAME
from vsync.ipc.remote.key_changes import certificate_of, new_pem

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture
def hosts():
    with Hosts() as hosts:
        yield hosts


def remote_url(hosts, name):
    return f"vsync://{hosts.address(name)}?key={hosts.folder}/web.key"


def settings(hosts, name):
    with vsync.connect(hosts.url(name)) as client:
        return client.settings()["settings"]


def lose_disk(hosts, name):
    """The configuration stays."""
    hosts.stop(name, signal.SIGKILL)
    shutil.rmtree(hosts.folder / name / "state")


def restore(hosts, name):
    return json.loads(hosts(name, "restore", "saved", "--yes", "--json"))


def test_old_client_keys_work_after_all_disks_are_lost_and_no_lock_has_two_holders(hosts):
    hosts.three()
    hosts("a", "config", "set", "timing.keep_ms=15s")
    hosts("a", "clients", "add", "web", "--user", "54321")
    old_invitation, old_settings = hosts.invite("a"), settings(hosts, "a")
    hosts("b", "backup", "saved")
    assert stat.S_IMODE((hosts.folder / "saved").stat().st_mode) == 0o600
    # The holder's node does not come back, so nothing tells it that its lock is gone.
    with closing(dlm.connect(remote_url(hosts, "c"))) as old_client:
        held = old_client.acquire("x", keep=True, timeout=60)
        until(lambda: held.kept, "a kept lock")
        for name in "abc":
            lose_disk(hosts, name)
        invitations = restore(hosts, "a")["invitations"]
        assert hosts.votes("a") == {"a": 1}
        hosts.stop("a", signal.SIGKILL)  # neither a restart nor a further node may shorten the wait
        assert restore(hosts, "a")["invitations"] == invitations
        hosts("b", "join", invitations[0]["text"])
        with dlm.connect(remote_url(hosts, "b")) as client, client.lock("x", timeout=90) as lock:
            assert not held.valid
            assert lock.fence > held.fence
    assert "not for the cluster" in hosts.refusal("d", "join", old_invitation)
    hosts("c", "join", invitations[1]["text"])
    assert hosts.votes("c") == {"a": 1, "b": 1, "c": 1}
    assert settings(hosts, "c") == old_settings


@pytest.mark.parametrize(("lease_s", "keep_s"), [(6, 600), (600, 0)])
def test_the_wait_for_lease_and_keep_time_survives_a_restart_and_a_join(hosts, lease_s, keep_s):
    hosts.init()
    hosts("a", "config", "set", f"timing.lease_ms={lease_s}s", f"timing.keep_ms={keep_s}s")
    hosts("a", "backup", "saved")
    lose_disk(hosts, "a")

    def waits(name):
        return hosts.status(name)["services"]["dlm"]["grants_wait_ms"] > (lease_s + keep_s) * 1000 / 4

    restore(hosts, "a")
    assert waits("a")
    hosts.stop("a", signal.SIGKILL)
    hosts("b", "join", restore(hosts, "a")["invitations"][0]["text"])
    assert waits("a")
    assert waits("b")


def test_restore_is_refused_while_an_old_node_answers(hosts):
    hosts.init()
    hosts("a", "backup", "saved")
    hosts("a", "keys", "rotate")
    assert f"still responds at {hosts.address('a')}" in hosts.refusal("b", "restore", "saved", "--yes")
    assert "leave" in hosts.refusal("a", "restore", "saved", "--yes")
    assert not (hosts.folder / "b/state").exists()
    os.kill(hosts.pid("a"), signal.SIGSTOP)
    assert "still responds" in hosts.refusal("b", "restore", "saved", "--yes")
    hosts.stop("a", signal.SIGKILL)
    shutil.rmtree(hosts.folder / "a")
    hosts.init()  # an unrelated cluster at the old address is no obstacle
    restore(hosts, "b")


@pytest.mark.parametrize("transport", ["zmq", "udp"])
def test_an_old_disk_neither_joins_nor_disturbs_the_restored_cluster(hosts, transport):
    hosts("b", "join", hosts.init("a", "--transport", transport)[0])
    hosts("a", "config", "set", "timing.keep_ms=0")
    hosts("a", "backup", "saved")
    for name in "ba":
        hosts.stop(name, signal.SIGKILL)
    shutil.rmtree(hosts.folder / "a")
    saved = read_backup(hosts.folder / "saved")
    ahead = replace(saved, ring_seq=saved.ring_seq + 1_000_000)  # as if the old hosts' clocks were wrong
    (hosts.folder / "saved").write_text(ahead.text())
    hosts("c", "join", restore(hosts, "a")["invitations"][0]["text"])  # c gets the id that b had
    hosts.together("ac")
    with dlm.connect(hosts.url("c")) as client, client.lock("x", timeout=60) as lock:
        assert lock.fence >> 32 > ahead.ring_seq
        before = hosts.status("a")
        assert before["transport"]["name"] == transport
        hosts.start("b")
        until(lambda: hosts.status("a")["transport"]["refused"], "a call of the old node")
        assert not until(lambda: hosts.status("b")["view"], "a view at the old node")["primary"]
        assert hosts.status("a")["view"]["id"] == before["view"]["id"]
        assert lock.valid


@pytest.mark.smoke
def test_restore_is_refused_while_a_node_calls_that_joined_after_the_backup(hosts):
    invitations = hosts.init()
    hosts("a", "backup", "saved")
    hosts("b", "join", invitations[0])
    lose_disk(hosts, "a")
    refused = hosts.attempt("a", "restore", "saved", "--yes")
    assert refused.returncode == 1
    assert "is trying to reach" in refused.stderr


def test_a_restored_host_takes_its_old_name_and_address(hosts):
    old_node = json.loads(hosts("a", "init", "--json", "--address", f"{hosts.address('a')}:7500"))["node"]
    hosts("a", "backup", "saved")
    lose_disk(hosts, "a")
    command = [*VSYNC, "restore", "saved", "--dir", "a", "--yes", "--json"]
    done = subprocess.run(command, cwd=hosts.folder, env=hosts.env, stdout=subprocess.PIPE, check=True)
    assert json.loads(done.stdout)["node"] == old_node


def test_restore_shows_date_and_keys_and_asks(hosts):
    hosts.init()
    hosts("a", "clients", "add", "web", "--user", "54321")
    hosts("a", "config", "set", "quorum.auto_tie_breaker=true")
    made = json.loads(hosts("a", "backup", "saved", "--json"))["made"]
    lose_disk(hosts, "a")
    for answer in ("", "n\n"):
        declined = hosts.attempt("a", "restore", "saved", typed=answer)
        assert declined.returncode != 0
        assert made in declined.stderr
        assert "web (user 54321" in declined.stderr
        assert not (hosts.folder / "a/state").exists()
    accepted = hosts.attempt("a", "restore", "saved", typed="y\n")
    assert accepted.stdout.count("vsync join ") == 2, accepted.stderr
    assert "vsync config set quorum.auto_tie_breaker=true" in accepted.stderr


def test_backup_is_for_operators_and_replaces_only_backups(hosts):
    hosts.init()
    hosts("a", "backup", "saved")
    hosts("a", "clients", "add", "web", "--user", "54321")
    hosts("a", "backup", "saved")
    assert [key.name for key in read_backup(hosts.folder / "saved").clients] == ["web"]
    for other in ("web.key", "a"):
        assert "is not a backup" in hosts.refusal("a", "backup", other)
    assert "cannot be written" in hosts.refusal("a", "backup", "missing/saved")
    with vsync.connect(remote_url(hosts, "a")) as client, pytest.raises(vsync.RequestFailed) as refused:
        client.channel.call("node", "backup", {}, 30)
    assert refused.value.code == "denied"


def test_a_node_without_a_quorum_saves_a_backup_that_restores_the_cluster(hosts):
    hosts.three()
    with vsync.connect(hosts.url("a")) as client, vsync.ReplicatedDict(client, "shared") as shared:
        shared["key"] = "value"
    for name in "bc":
        hosts.stop(name, signal.SIGKILL)
    assert json.loads(hosts("a", "backup", "saved", "--json"))["own_copy"]
    lose_disk(hosts, "a")
    restore(hosts, "a")
    hosts("a", "recover", "--yes")
    with vsync.connect(hosts.url("a")) as client, vsync.ReplicatedDict(client, "shared") as shared:
        assert shared["key"] == "value"


def test_backup_does_not_replace_that_of_another_cluster_with_the_same_name(hosts):
    hosts.init("a")
    hosts("a", "backup", "saved")
    before = (hosts.folder / "saved").read_text()
    hosts.init("b")
    assert "backup of a different cluster" in hosts.refusal("b", "backup", "saved")
    assert (hosts.folder / "saved").read_text() == before
    hosts("a", "keys", "rotate")
    hosts("a", "backup", "saved")


def test_backup_finds_the_socket_in_the_configuration_of_its_directory(hosts):
    hosts.init()
    hosts.stop("a", signal.SIGKILL)
    config = hosts.folder / "a/vsyncd.toml"
    config.write_text(config.read_text().replace("vsyncd.sock", "other.sock"))
    for words in ["start"], ["backup", "saved"]:
        subprocess.run([*VSYNC, *words, "--dir", "a"], cwd=hosts.folder, env=hosts.env, check=True)
    assert [node.name for node in read_backup(hosts.folder / "saved").nodes] == ["a"]


@pytest.mark.parametrize("answer", ["stable", "delivery"])
def test_the_answer_of_a_cluster_survives_a_restore_and_a_join(hosts, answer):
    hosts.init()
    hosts("a", "config", "set", "timing.keep_ms=0", *["locks.answer=delivery"] * (answer == "delivery"))
    hosts("a", "backup", "saved")
    assert "BACKUP 3-" in (hosts.folder / "saved").read_text()
    lose_disk(hosts, "a")
    hosts("b", "join", restore(hosts, "a")["invitations"][0]["text"])
    hosts("a", "recover", "--yes")
    with dlm.connect(hosts.url("b"), space="later") as locks:
        assert {space.name: space.answer for space in locks.spaces()} == {"default": answer, "later": answer}


@pytest.mark.smoke
def test_restore_reads_standard_input(hosts):
    hosts.init()
    hosts("a", "clients", "add", "web", "--user", "54321")
    hosts("a", "backup", "saved")
    text = (hosts.folder / "saved").read_text()
    lose_disk(hosts, "a")
    assert hosts.attempt("a", "restore", "-", typed=text).returncode == 2
    hosts("a", "restore", "-", "--yes", typed=text)
    assert [key["name"] for key in json.loads(hosts("a", "clients", "ls", "--json"))["clients"]] == ["web"]


def test_a_key_store_that_is_almost_full_has_a_backup(hosts):
    hosts.init()
    hosts("a", "backup", "saved")
    clients, room = [], MAX_BYTES - 4096
    while room > 0:
        certificate = ssl.PEM_cert_to_DER_cert(certificate_of(new_pem()))
        clients.append(Client(f"key-{len(clients)}", 54321, 54321, "2026-01-01", certificate))
        room -= len(msgpack.packb(clients[-1]))
    full = replace(read_backup(hosts.folder / "saved"), clients=tuple(clients))
    (hosts.folder / "saved").write_text(full.text())
    lose_disk(hosts, "a")
    restore(hosts, "a")
    hosts("a", "backup", "again")
    assert (hosts.folder / "again").stat().st_size > MAX_IPC_FRAME
    again = read_backup(hosts.folder / "again")
    assert (again.clients, again.node_pem) == (full.clients, full.node_pem)


def test_the_procedure_of_a_restore_works_as_printed(hosts):
    hosts.init()
    with vsync.connect(hosts.url("a")) as client, vsync.ReplicatedDict(client, "shared") as shared:
        shared["key"] = "value"
    hosts("a", "backup", "cluster.backup")
    lose_disk(hosts, "a")
    for words in commands_of("Restore", "restore"):
        hosts("a", *words, *["--yes"] * (words[0] != "backup"))
    with vsync.connect(hosts.url("a")) as client, vsync.ReplicatedDict(client, "shared") as shared:
        assert shared["key"] == "value"
    with open_backup(hosts.folder / "recovered.backup") as saved:
        assert not saved.own_copy
