"""``vsyncd`` as a real process: start-up errors are one line, SIGTERM leaves, a restart finds its state."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys

import pytest

import vsync
from tests.vsync.daemons import Daemons, some_daemons, views
from vsync import daemon
from vsync.errors import NotConnected

daemons = pytest.fixture(some_daemons)


@pytest.mark.timing
@pytest.mark.live
def test_two_daemons_a_crash_a_restart_and_a_leave(daemons: Daemons) -> None:
    daemons.start("a")
    daemons.start("b")
    with daemons.connect("a") as client:
        ring = views(client, 2).id
        code, _ = daemons.stop("b", signal.SIGKILL)
        assert code == -signal.SIGKILL
        assert not views(client, 1).primary
        daemons.start("b")
        back = views(client, 2)
        assert int(back.id.split(".")[1], 16) > int(ring.split(".")[1], 16)
        with daemons.connect("b") as other:
            assert views(other, 2).id == back.id  # it may be the last to install it
        code, log = daemons.stop("b")
        assert code == 0
        assert views(client, 1).reason.startswith("a member left")
        events = [json.loads(line)["event"] for line in log.splitlines()]
        assert events[0] == "node_started"
        assert {"ready", "view_installed", "leaving", "node_stopped"} <= set(events)
        code, log = daemons.stop("a", signal.SIGINT)
        assert code == 0
        with pytest.raises(NotConnected):
            client.status()
    assert not (daemons.folder / "a.sock").exists()


@pytest.mark.timing
@pytest.mark.live
def test_a_closed_terminal_is_an_orderly_leave(daemons):
    ours, terminal = os.openpty()
    daemons.start("a")
    daemons.start("b", terminal=terminal)
    os.close(terminal)
    with daemons.connect("a") as client, daemons.connect("b"):
        views(client, 2)
        os.close(ours)  # from now on the daemon's standard input, output and error are broken
        assert daemons.running["b"].wait(20) == 0
        assert views(client, 1).reason.startswith("a member left")


@pytest.mark.live
def test_a_service_reads_its_log_level_again(daemons):
    process = daemons.start("a")
    with daemons.connect("a") as client:
        old = daemons.file.read_text()
        for text, event in ((old.replace("[daemon]", '[daemon]\nlog_level = "error"'), "reloaded"), ("?", "not_")):
            daemons.file.write_text(text)
            process.send_signal(signal.SIGHUP)
            assert any(event in line for line in iter(process.stderr.readline, ""))
            assert client.status()
    assert daemons.stop("a") == (0, "")


@pytest.mark.live
def test_a_hangup_is_ignored_under_nohup(daemons: Daemons) -> None:
    process = daemons.start("a", ignored=[signal.SIGHUP])
    with daemons.connect("a") as client:
        process.send_signal(signal.SIGHUP)
        assert client.status()
    code, log = daemons.stop("a")
    assert code == 0
    leaving = [line for line in map(json.loads, log.splitlines()) if line["event"] == "leaving"]
    assert [line["signal"] for line in leaving] == ["SIGTERM"]


@pytest.mark.live
def test_a_fence_agent_fails_also_where_sigchld_came_ignored(daemons: Daemons) -> None:
    with daemons.file.open("a") as file:
        file.write('[dlm.fencing.b]\nagent = "false"\n')
    daemons.start("a", ignored=[signal.SIGCHLD])
    with daemons.connect("a") as client:
        assert client.channel.call("dlm", "fence_check", {"node": 2}, 20) == {"node": 2, "exit": 1, "said": ""}


@pytest.mark.live
def test_a_state_directory_in_use(daemons: Daemons) -> None:
    first = daemons.start("a")
    daemons.connect("a").close()
    command = ["-c", str(daemons.file), "--node", "a", "--socket", str(daemons.folder / "other.sock")]
    result = run(*command)
    assert result.returncode == 1
    assert f"in use by process {first.pid}; stop it" in result.stderr
    assert "Traceback" not in result.stderr


@pytest.mark.live
def test_a_port_in_use(daemons: Daemons) -> None:
    with socket.create_server(("127.0.0.1", daemons.ports[0])):
        result = run("-c", str(daemons.file), "--node", "a")
    assert result.returncode == 1
    line = result.stderr.splitlines()[-1]
    assert line.startswith("vsyncd: the node's own address 127.0.0.1:")
    assert "is already in use" in line


@pytest.mark.live
def test_systemd_is_told(daemons: Daemons) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as s:
        s.bind(str(daemons.folder / "notify"))
        s.settimeout(20)
        daemons.start("a", NOTIFY_SOCKET=str(daemons.folder / "notify"))
        assert s.recv(1000).startswith(b"READY=1\n")
        daemons.stop("a")
        assert s.recv(1000) == b"STOPPING=1"


def run(*args: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "vsync.daemon", *args], capture_output=True, text=True, timeout=60, check=False
    )


def test_check_config(daemons: Daemons, capsys: pytest.CaptureFixture[str]) -> None:
    before = sorted(daemons.folder.iterdir())
    assert daemon.main(["--check-config", "-c", str(daemons.file), "--node", "b"]) == 0
    assert "Cluster 'test', node 'b' of 2" in capsys.readouterr().out
    assert sorted(daemons.folder.iterdir()) == before


def test_check_config_gives_the_advice_of_services(daemons: Daemons, capsys: pytest.CaptureFixture[str]) -> None:
    daemons.file.write_text(daemons.file.read_text() + "\n[dlm.lockspace.default]\nfencing = true\n")
    assert daemon.main(["--check-config", "-c", str(daemons.file), "--node", "b"]) == 0
    good, advice = capsys.readouterr().out.splitlines()
    assert "good" in good
    assert advice.startswith(f"{daemons.file}: lockspace default requires STONITH, but there is no agent for a in")


def test_check_config_finds_a_mistake(daemons: Daemons, capsys: pytest.CaptureFixture[str]) -> None:
    daemons.file.write_text(daemons.file.read_text().replace("token_ms", "tokn_ms", 1))
    assert daemon.main(["--check-config", "-c", str(daemons.file), "--node", "b"]) == 1
    out, err = capsys.readouterr()
    assert out == ""
    assert err.startswith(f"vsyncd: {daemons.file}: timing.tokn_ms: unknown key; did you mean 'token_ms'")
    assert err.count("\n") == 1


@pytest.mark.parametrize(("args", "code"), [(["--version"], 0), (["--help"], 0), (["--bogus"], 2), (["x"], 2)])
def test_usage(args: list[str], code: int, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as caught:
        daemon.main(args)
    assert caught.value.code == code
    if args == ["--version"]:
        assert capsys.readouterr().out == f"vsyncd {vsync.__version__}\n"


def test_more_lockspaces_than_a_cluster_can_have_are_refused(daemons: Daemons) -> None:
    def check(count: int) -> int:
        daemons.file.write_text(head + "".join(f"\n[dlm.lockspace.s{number}]" for number in range(count)))
        return daemon.main(["--check-config", "-c", str(daemons.file), "--node", "b"])

    head = daemons.file.read_text()
    assert (check(999), check(1000)) == (0, 1)  # ``default`` counts, too


@pytest.mark.live
def test_a_failed_start_is_reported_to_the_caller_and_in_the_log_file(daemons: Daemons) -> None:
    log, state = daemons.folder / "log", daemons.folder / "no directory"
    state.touch()
    daemons.file.write_text(daemons.file.read_text().replace("[daemon]", f'[daemon]\nlog_file = "{log}"'))
    result = run("-c", str(daemons.file), "--node", "a", "--state-dir", str(state))
    assert (result.returncode, str(state) in result.stderr) == (1, True)
    assert result.stderr in log.read_text()
