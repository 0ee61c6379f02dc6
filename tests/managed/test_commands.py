"""What ``init``, ``join``, ``invite``, ``keys rotate``, ``clients`` and ``adopt`` do and refuse."""

import base64
import io
import json
import re
import shutil
import signal
import subprocess
import sys
import tarfile
from contextlib import closing
from dataclasses import replace

import pytest

import dlm
import vsync
from dlm.testing.clusters import MemoryCluster
from tests.managed.hosts import Hosts
from tests.timers import timers_ms
from tests.waiting import until
from vsync.cluster.keystore.folder import Folder
from vsync.cluster.keystore.invitation import Invitation
from vsync.testing.local_cluster import LocalCluster
from vsync.types.settings import Settings

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture
def hosts():
    with Hosts() as hosts:
        yield hosts


@pytest.mark.smoke
def test_one_host_becomes_two_and_keeps_its_quorum_alone(hosts):
    invitations = hosts.init()
    assert len(set(invitations)) == 2
    with dlm.connect(hosts.url("a")) as locks, locks.lock("job", timeout=60) as held:
        hosts("b", "join", typed=f"\ufeff  vsync join {invitations[0]}\r\n")
        assert hosts.votes("b") == {"a": 1, "b": 0}
        with dlm.connect(hosts.url("b")) as other:
            assert other.try_lock("job") is None
        hosts.stop("b", signal.SIGKILL)
        hosts.together("a")
        assert held.valid


@pytest.mark.timing
def test_the_test_clusters_have_the_settings_of_init(hosts):
    def settings(url):
        with vsync.connect(url) as session, dlm.connect(url) as locks, locks.lock("ready", timeout=60):
            (space,) = locks.spaces()
            return session.settings()["settings"] | {"answer": space.answer}

    hosts.init()
    with LocalCluster(1) as daemons, MemoryCluster(1) as memory:
        assert settings(daemons["a"].url) == settings(hosts.url("a"))
        assert settings(memory.url()) == settings(hosts.url("a")) | {"timing.linger_ms": 0}


@pytest.mark.timing
def test_init_and_join_do_not_wait_for_the_keep_time(hosts):
    def waits_for_kept_locks(name):
        with vsync.connect(hosts.url(name)) as session:
            locks = session.status()["services"]["dlm"]
        return locks["grants_wait_ms"] > Settings().timing.keep / 1000 / 2

    invitations = hosts.init()
    assert not waits_for_kept_locks("a")
    assert re.search(r"keep_ms +10000", hosts("a", "config", "show"))
    hosts("b", "join", typed=invitations[0])
    assert not waits_for_kept_locks("b")


@pytest.mark.timing
def test_a_node_that_joins_after_a_change_of_the_lease_has_nothing_to_correct(hosts):
    invitation, _ = hosts.init()
    hosts("a", "config", "set", "timing.lease_ms=6000")
    hosts("b", "join", invitation)
    for name in "ab":
        assert "lease_ms" not in hosts.attempt(name, "check").stdout
    assert re.search(r"lease_ms +6000", hosts("b", "config", "show"))


@pytest.mark.timing
def test_each_command_can_be_run_twice(hosts):
    invitations = hosts.init()
    assert hosts.init() == invitations
    hosts("b", "join", invitations[0])
    pids = hosts.pid("a"), hosts.pid("b")
    hosts("b", "join", invitations[0])
    assert [Invitation.parse(each).secret for each in hosts.init()] == [Invitation.parse(invitations[1]).secret]
    assert (hosts.pid("a"), hosts.pid("b")) == pids
    assert "is already node b at" in hosts.refusal("b", "join", invitations[0], "--name", "x")
    assert "is already node b;" in hosts.refusal("b", "join", invitations[1])
    hosts("c", "join", invitations[1])
    assert hosts.votes("a") == {"a": 1, "b": 1, "c": 1}
    hosts.stop("c")
    hosts("c", "join", invitations[1])
    hosts.together("abc")
    assert hosts.init() == []
    assert hosts.attempt("a", "check").returncode == 0, hosts.attempt("a", "check").stdout


def test_a_wrong_invitation_gets_one_sentence_and_changes_nothing(hosts):
    used, good = hosts.init()
    expiring, revoked = hosts.invite("a", "--expires", "1s"), hosts.invite("a")
    hosts("a", "invite", "--revoke", Invitation.parse(revoked).number.hex())
    hosts("b", "join", used)
    parsed, foreign = Invitation.parse(good), Invitation.parse(hosts.init("f")[0])
    until(lambda: "expired" in hosts("a", "invite", "--list"), "the end of an invitation")
    cases = {
        used: "already been used by another host",
        expiring: "invitation expired at",
        revoked: "has been revoked",
        good[:-9]: "altered or incomplete",
        good[:20] + ("a" if good[20] != "a" else "b") + good[21:]: "altered or incomplete",
        replace(parsed, secret=bytes(16)).text(): "is not valid",
        replace(foreign, addresses=parsed.addresses).text(): "is not for the cluster at",
        replace(parsed, addresses=(f"{hosts.address('z')}:7410",)).text(): "cannot reach any member",
        "hello": "is not an invitation",
    }
    for invitation, words in cases.items():
        wait = "1s" if words == "cannot reach any member" else "60s"  # only that case waits until the end
        assert words in hosts.refusal("c", "join", invitation, "--wait", wait)
    assert "a node of another cluster" in hosts.refusal("f", "join", good)
    assert [path.name for path in (hosts.folder / "c").iterdir()] == ["host.secret"]
    hosts("c", "join", good)
    hosts.together("abc")


@pytest.mark.parametrize("name", ["a", "b"])
def test_an_empty_disk_begins_no_second_cluster(hosts, name):
    hosts.three()
    hosts.stop(name)
    shutil.rmtree(hosts.folder / name / "state")
    daemon = [sys.executable, "-P", "-m", "vsync.daemon", "-c", hosts.folder / name / "vsyncd.toml"]
    assert "vsync invite --replace" in subprocess.run(daemon, capture_output=True, text=True, timeout=60).stderr
    assert "vsync invite --replace" in hosts.refusal(name, "init")
    hosts.together("abc".replace(name, ""))
    hosts(name, "join", hosts.invite("c", "--replace", name))
    assert hosts.votes("c") == {"a": 1, "b": 1, "c": 1}
    hosts.together("abc")


@pytest.mark.smoke
def test_a_rotation_gives_all_nodes_a_new_key_and_costs_no_lock(hosts):
    def keys():
        return {row["key"] for row in json.loads(hosts("a", "keys", "show", "--json"))["nodes"]}

    hosts("b", "join", hosts.init()[0])
    hosts.together("ab")
    former = Folder(hosts.folder / "a/state").read().store.keys.key.fingerprint
    with dlm.connect(hosts.url("a")) as locks, locks.lock("job", timeout=90) as held:
        new = json.loads(hosts("b", "keys", "rotate", "--json"))["key"]
        assert new != former
        until(lambda: keys() == {new}, "the new key at all nodes")
        hosts.stop("b")
        hosts.start("b")  # with the key from its disk
        hosts.together("ab")
        assert held.wait_valid(90)


@pytest.mark.parametrize("transport", ["zmq", "udp"])
def test_a_node_that_missed_a_key_is_told_what_to_do(hosts, transport):
    hosts.three("--transport", transport)
    with dlm.connect(hosts.url("b")) as locks, locks.lock("job", timeout=60) as held:
        hosts.stop("c")
        hosts.together("ab")
        assert "--force" in hosts.refusal("a", "keys", "rotate")
        hosts("a", "keys", "rotate", "--force")
        hosts.start("c")
        until(lambda: "vsync invite --replace c" in hosts.attempt("c", "status").stdout, "the advice")
        assert "missed a change of the cluster key" in " ".join(hosts.attempt("c", "check").stdout.split())
        hosts("c", "join", hosts.invite("a", "--replace", "c"))
        hosts.together("abc")
        assert hosts.votes("a") == {"a": 1, "b": 1, "c": 1}
        assert held.valid


def test_a_node_that_was_away_serves_no_revoked_key(hosts):
    def url(key):
        return f"vsync://{hosts.address('c')}?key={hosts.folder / key}.key"

    hosts.three()
    hosts("a", "clients", "add", "old", "--user", "1234")
    vsync.connect(url("old")).close()
    hosts.stop("c")
    hosts("b", "clients", "revoke", "old")
    hosts("b", "clients", "add", "new", "--user", "1234")
    hosts.stop("a")
    hosts.stop("b")
    hosts.start("c")
    with pytest.raises(vsync.NotConnected, match="does not know which client keys are valid"):
        vsync.connect(url("old"))
    hosts.start("a")

    def refuses_until_it_has_the_list():
        present = hosts.status("c")["key_store"]["present"]
        with pytest.raises(vsync.NotConnected):
            vsync.connect(url("old"))
        return present

    until(refuses_until_it_has_the_list)
    with dlm.connect(url("new")) as locks, locks.lock("job", timeout=60) as held:
        assert held.valid


def test_ensure_keeps_a_valid_client_key_and_replaces_any_other(hosts):
    file, ensure = hosts.folder / "web.key", ("a", "clients", "add", "web", "--user", "1234", "--ensure")

    def ensured():
        hosts(*ensure)
        return file.read_text()

    def is_accepted(text):
        (hosts.folder / "tried.key").write_text(text)
        try:
            vsync.connect(f"vsync://{hosts.address('a')}?key={hosts.folder}/tried.key").close()
        except vsync.NotConnected:
            return False
        return True

    hosts.init()
    first = ensured()
    assert ensured() == first
    hosts("a", "clients", "revoke", "web")
    second = ensured()
    assert (is_accepted(first), is_accepted(second)) == (False, True)
    file.write_text(first)  # an outdated copy must not bring a revoked key back
    third = ensured()
    file.write_text(third[:100])  # an interrupted write
    fourth = ensured()
    assert [is_accepted(each) for each in (first, second, third, fourth)] == [False, False, False, True]

    (hosts.folder / "notes").write_text("not a key")
    for wrong in ("--user=4321", "--operator", "--output=notes", "--output=missing/web.key", "--output=a"):
        hosts.refusal(*ensure, wrong)
    assert (hosts.folder / "notes").read_text() == "not a key"
    assert file.read_text() == fourth
    assert is_accepted(fourth)


@pytest.mark.smoke
def test_a_client_key_comes_with_the_outer_url_if_the_ports_are_translated(hosts):
    outer = hosts.address("z")
    hosts.init("a", "--force", "--address", f"{outer}:8410", "--listen", f"{hosts.address('a')}:7410")
    assert f"vsync://{outer}:8412?key=" in hosts("a", "clients", "add", "web", "--user", "4242")


def test_ensure_is_refused_with_static_configuration(hosts):
    (hosts.folder / "empty.toml").touch()
    assert "--ensure" in hosts.refusal("a", "clients", "add", "web", "--user=1234", "--ensure", "-c", "empty.toml")
    assert [path.name for path in hosts.folder.iterdir()] == ["empty.toml"]


def test_no_key_is_in_a_recording_a_log_a_report_or_a_status(hosts):
    hosts.three()
    invitation = hosts.invite("a")
    before = Folder(hosts.folder / "a/state").read().store
    hosts("a", "clients", "add", "web", "--user", "1234")
    hosts("b", "keys", "rotate")
    after = Folder(hosts.folder / "a/state").read().store
    raw = [before.keys.key._secret, after.keys.key._secret, Invitation.parse(invitation).secret]
    pems = after.node_pem, (hosts.folder / "web.key").read_text()
    secrets = [*raw, *(each.hex().encode() for each in raw), *(base64.b64encode(each)[:20] for each in raw)]
    secrets += [invitation[12:50].encode(), *(pem.split("KEY-----")[1].split()[0].encode() for pem in pems)]
    for name in "abc":
        folder = hosts.folder / name
        hosts(name, "report", "-c", str(folder / "vsyncd.toml"), "-o", str(folder / "report.tar.gz"))
        hosts(name, "record", "dump", str(folder / "flight"))
        with tarfile.open(fileobj=io.BytesIO((folder / "report.tar.gz").read_bytes())) as archive:
            shown = [archive.extractfile(each).read() for each in archive if each.isfile()]
        shown += [(folder / each).read_bytes() for each in ("vsyncd.log", "vsyncd.toml", "state/record")]
        shown += [json.dumps(hosts.status(name), default=repr).encode(), (folder / "flight").read_bytes()]
        assert b"key_store" in shown[-1]
        assert not [secret for secret in secrets for text in shown if secret in text]
        replayed = [sys.executable, "-P", "-m", "vsync", "record", "replay", folder / "flight"]
        assert subprocess.run(replayed, capture_output=True, timeout=120).returncode == 0


def test_hand_written_files_are_adopted_by_one_command(hosts):
    nodes = "".join(
        f'[[nodes]]\nid = {number}\nname = "{name}"\naddress = "{hosts.address(name)}:7410"\n'
        for number, name in enumerate("abc", 1)
    )
    timers = "".join(f"{key} = {ms}\n" for key, ms in timers_ms().items())
    hosts("a", "keygen", "-o", "cluster.key")

    def write(name, key='key = "../cluster.key"', nodes=nodes):
        folder = hosts.folder / name
        folder.mkdir(exist_ok=True)
        (folder / "vsyncd.toml").write_text(
            f'[cluster]\nname = "old"\n{key}\n{nodes}[node]\nname = "{name}"\n'
            "[timing]\nkeep_ms = 0\n"  # the first grant would wait for it
            f"{timers}"
            f'[remote]\nlisten = "{hosts.address(name)}:7412"\nkeys = "../clients.keys"\n'
            f'[daemon]\nsocket = "{hosts.url(name)}"\nstate_dir = "{folder}/state"\n'
            f'log_file = "{folder}/vsyncd.log"\n'
        )

    for name in "abc":
        write(name)
    hosts("a", "clients", "add", "web", "--user", "1234", "-c", "a/vsyncd.toml")
    for name in "abc":
        hosts.start(name)
    url = f"vsync://{hosts.address('b')}?key={hosts.folder}/web.key"
    with closing(dlm.connect(url)) as locks:
        held = locks.acquire("job", timeout=60)
        assert "vsync adopt" in hosts.refusal("a", "invite")
        assert "vsync adopt" in hosts.refusal("a", "init")
        assert "manages" in hosts("c", "adopt")
        assert "Nothing to do" in hosts("a", "adopt")
        for each in ("cluster.key", "clients.keys"):
            (hosts.folder / each).unlink()
        hosts("d", "join", hosts.invite("b"))
        hosts("d", "keys", "rotate")
        write("a", "", "")
        for name in "ac":
            hosts.stop(name)
            hosts.start(name)
            hosts.together("abcd")
        assert held.valid
        hosts("a", "clients", "revoke", "web")
        until(lambda: not held.valid, "the end of the revoked key's lock")
