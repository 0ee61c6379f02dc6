"""Remote sessions as programs and operators use them."""

import asyncio
import json
import os
import socket
import subprocess
import sys

import pytest

import dlm
import dlm.cli
import vsync
from tests.lab.ring.remote_access import RemoteAccess
from tests.timers import LiveCluster
from tests.waiting import until
from vsync import cli
from vsync.ipc.remote.handshakes import MAX_PENDING
from vsync.ipc.remote.key_changes import add_key
from vsync.monitoring import health

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.mark.smoke
def test_a_lock_excludes_and_a_close_frees_it_without_a_wait(site):
    remote, local = site.connect(site.url("a"), name="job"), site.local("b")
    held = remote.acquire("x", timeout=30)
    assert local.try_lock("x") is None
    assert "test@127.0.0.1/job" in repr(local.show("x"))
    first = remote._latest_session.lease()[1]
    until(lambda: remote._latest_session.lease()[1] > first + 300_000)
    remote.close()
    assert not held.valid
    assert not until(lambda: not (status := site.status())["sessions"] and status)["ending"]
    local.acquire("x", timeout=30).release()


def test_the_own_process_id_purges_no_orphans_of_the_nodes_host(site):
    with pytest.raises(dlm.InvalidRequest, match="its own process id"):
        site.connect(site.url("a")).purge(pid=os.getpid())


def test_a_remote_session_is_strict(site):
    channel = site.connect(site.url("a"))._latest_session.channel
    assert channel.welcome["strict"] is True
    with pytest.raises(vsync.RequestFailed, match="no argument 'lockspace'"):
        channel.call("dlm", "lock", {"h": 1, "name": "x", "mode": 5, "lockspace": "bank"}, 30)


def test_a_channel_that_has_handled_all_frames_is_not_behind(site):
    """Otherwise ``close``, and a check of a suspended lock, would wait for an eighth of a lease."""
    locks = site.connect(site.url("a"))
    locks.acquire("behind", timeout=30).release(wait=True)
    until(lambda: not locks._latest_session.channel._is_behind())


def test_asyncio(site):
    async def program():
        async with dlm.AsyncClient(site.url("a", "b")) as locks, locks.lock("y", timeout=30) as held:
            assert held.valid
            assert site.local("b").try_lock("y") is None

    asyncio.run(program())


def test_long_messages_of_a_group_arrive_whole(site):
    sent = [bytes([n]) * 700_000 for n in range(6)]
    with vsync.connect(site.url("a")) as client, client.join("g") as group:
        for data in sent:
            group.send(data)
        messages = (event.data for event in group if isinstance(event, vsync.Message))
        assert all(next(messages) == data for data in sent)


def test_a_claimed_pid_is_shown_but_not_trusted(site, capsys):
    remote, local = site.connect(site.url("a"), name="shop"), site.local("b")
    with remote.election("claims").campaign(30):
        (holder,) = local.holders("claims/leader", fresh=True)
        assert (holder.pid, holder.program) == (0, f"test@127.0.0.1/shop,claimed-pid={os.getpid()}")
        assert dlm.cli.main(["show", "claims", "--url", site.url("b")]) == 0
        assert f"client {holder.program} via node a is the leader in term" in capsys.readouterr().out
        assert dlm.cli.main(["ls", "claims", "--pid", str(os.getpid()), "--url", site.url("b")]) == 0
        assert "claims" not in capsys.readouterr().out


def test_commands(site, monkeypatch, capsys):
    monkeypatch.setenv("VSYNC_URL", site.url("a", "b").partition("?")[0])
    monkeypatch.setenv("VSYNC_CLIENT_KEY", str(site.key))
    assert cli.run(["status"]) == 0
    assert "sessions: test " in capsys.readouterr().out
    command = [sys.executable, "-m", "dlm"]
    assert b"test@" in subprocess.check_output([*command, "run", "job", "--", *command, "show", "job"])


FORKING = """
import os, sys, dlm
locks = dlm.connect(sys.argv[1])
with locks.lock("parent") as held:
    if not os.fork():
        sys.exit(held.valid or locks.try_lock("parent") is not None)
    assert os.wait()[1] == 0
    held.value = b"last words"
"""


def test_a_fork_and_an_exit_without_close(site):
    keeper = site.local("b").acquire("parent", "NL", timeout=30)
    subprocess.run([sys.executable, "-c", FORKING, site.url("a")], check=True)
    keeper.convert("PR", timeout=30)
    assert (keeper.value, keeper.value_valid) == (b"last words", True)


def test_a_key_has_the_rights_of_its_user(site):
    remote = site.connect(site.url("a"), space="theirs")
    assert {space.name: space.uid for space in remote.spaces()}["theirs"] == 54_321
    site.local("a").create_space("closed", permissions=0o600)
    with pytest.raises(dlm.DLMError, match="permission"):
        dlm.connect(site.url("a"), space="closed")
    with pytest.raises(vsync.RequestFailed) as refused:
        remote._latest_session.channel.call("dlm", "drain", {"on": True})
    assert refused.value.code == "permission"


def test_an_operator_makes_lists_and_revokes_a_key(site, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("VSYNC_CONFIG", str(site.cluster["a"].config))
    monkeypatch.chdir(tmp_path)
    assert cli.run(["clients", "add", "web", "--user", "root"]) == 1
    assert [cli.run(["clients", "add", "web", "--user", "4242"]) for _ in range(2)] == [0, 1]
    capsys.readouterr()
    cli.run(["clients", "ls", "--json"])
    assert json.loads(capsys.readouterr().out)["clients"][-1]["uid"] == 4242
    site.wait_for_keys()
    url = site.url("a", key="web.key")
    locks, other = site.connect(url), site.connect(site.url("a"))
    held = locks.acquire("z", timeout=30, keep=False)  # a kept lock outlasts the revocation
    assert [cli.run(["clients", "revoke", "web"]) for _ in range(2)] == [0, 1]
    until(lambda: locks.closed)
    assert not held.valid
    assert not other.closed
    for _ in range(10):  # the node's refusal and the client's greeting cross in any order
        with pytest.raises(dlm.NotConnected, match="revoked"):
            dlm.connect(url)
    assert "revoked" in site.status()["last_refusal"]["why"]


def test_a_client_trusts_only_the_nodes_of_its_key(site, tmp_path):
    add_key(tmp_path / "list", "test", 1, 1, tmp_path / "key")
    with pytest.raises(dlm.NotConnected, match="does not have the key list"):
        dlm.connect(site.url("a", key=tmp_path / "key"))


def test_half_a_key_list_changes_nothing_and_is_reported(site):
    whole = site.key_list.read_text()
    site.stack.callback(site.key_list.write_text, whole)
    site.key_list.write_text(whole.partition("[[clients]]")[0])
    until(lambda: any("remain in effect" in each.cause for each in health.findings(site.cluster.status("a"))))
    site.connect(site.url("a"))


def test_strangers_are_limited_and_keep_nobody_out(site):
    before = site.status()["refused"]
    address = "127.0.0.1", site.ports["a"]
    strangers = [site.stack.enter_context(socket.create_connection(address, 30)) for _ in range(MAX_PENDING + 20)]
    strangers[-1].sendall(b"GET / HTTP/1.0\r\n\r\n")
    until(lambda: site.status()["refused"] > before + 20)
    assert site.status()["strangers"] <= MAX_PENDING
    site.connect(site.url("a")).acquire("s", timeout=30).release()
    assert strangers[-2].recv(1) == b""


def test_a_policy_that_relies_on_node_fencing_serves_nobody():
    cluster = LiveCluster(1)
    url, file = RemoteAccess(cluster).url("a"), cluster["a"].config
    file.write_text(f'{file.read_text()}[quorum]\npolicy = "none"\n')
    with cluster:
        with pytest.raises(dlm.NotConnected, match="quorum policy"):
            dlm.connect(url)
        assert any("remote clients" in each.cause for each in health.findings(cluster.status("a")))


def test_a_node_that_drains_is_taken_last(site):
    channel = site.local("a")._latest_session.channel
    site.stack.callback(channel.call, "dlm", "drain", {"on": False})
    channel.call("dlm", "drain", {"on": True})
    for nodes, taken in ("ab", "b"), ("a", "a"):
        with vsync.connect(site.url(*nodes)) as client:
            assert client.node == taken


@pytest.mark.parametrize("fault", ["kill", "stop"])
def test_another_node_is_tried(site, fault):
    locks = site.connect(site.url("a", "b"), patience=30)
    held = locks.acquire(fault, timeout=30)
    getattr(site.cluster, fault)("a")
    if fault == "stop":
        site.stack.callback(site.cluster.cont, "a")
    until(lambda: held._session.closed)
    assert not held.valid
    with locks.lock(fault, timeout=30) as again:
        assert again.fence > held.fence


def test_a_client_with_a_choice_leaves_a_node_without_quorum(site):
    choosing, bound = site.connect(site.url("a", "b")), site.connect(site.url("a"))
    held = bound.acquire("bound", timeout=90)  # else it would leave, too: its address may be that of a balancer
    site.cluster.kill("b")
    site.cluster.kill("c")
    until(lambda: choosing.closed)
    until(lambda: held.suspended)
    assert bound.state == "suspended"
