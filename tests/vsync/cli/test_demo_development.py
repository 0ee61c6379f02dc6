"""``vsync demo --dir``: a node for development."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import dlm
import vsync
from tests.waiting import until
from vsync.cli import demo
from vsync.cli.demo import development_cluster
from vsync.ipc.remote.key_list import read_key_list
from vsync.monitoring.health import findings
from vsync.testing.local_cluster import die_with_parent, free_ports

DEMO = [sys.executable, "-m", "vsync", "demo"]


@pytest.fixture
def port():
    return free_ports(1)[0]


@pytest.fixture
def words(tmp_path, port):
    return ["--dir", str(tmp_path / "d"), "--listen", f"127.0.0.1:{port}"]


@contextlib.contextmanager
def running(*command, **options):
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, text=True, preexec_fn=die_with_parent(), **options
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def is_free(port):
    with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
        return True
    return False


@pytest.mark.timing
@pytest.mark.live
@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_an_env_file_stays_valid_across_runs_and_no_lock_has_two_holders(
    tmp_path, port, words, number, monkeypatch
):
    key = tmp_path / "d/client.key"
    with running(*DEMO, *words, "--json") as first, contextlib.ExitStack() as clients:
        ready = json.loads(first.stdout.readline())
        assert ready["VSYNC_URL"] == f"unix://{tmp_path}/d/vsyncd.sock"
        assert ready["remote"] == {"VSYNC_URL": f"vsync://127.0.0.1:{port}", "VSYNC_CLIENT_KEY": str(key)}
        monkeypatch.setenv("VSYNC_CLIENT_KEY", key.read_text())
        remote = clients.enter_context(contextlib.closing(dlm.connect(ready["remote"]["VSYNC_URL"])))
        old = remote.acquire("x", keep=True, timeout=60)
        old_fence = old.fence
        first.send_signal(number)
        assert first.wait(30) == (0 if number == signal.SIGTERM else -number)
        until(lambda: is_free(port), "the daemon's exit")
        with running(*DEMO, *words, "--json") as second:
            assert json.loads(second.stdout.readline())["remote"] == ready["remote"]
            with dlm.connect(ready["VSYNC_URL"]) as local, local.lock("x", timeout=60) as new:
                assert not old.valid
                assert new.fence > old_fence
            with dlm.connect(ready["remote"]["VSYNC_URL"]) as again, again.lock("y", timeout=60) as held:
                assert held.valid


@pytest.mark.timing
@pytest.mark.live
@pytest.mark.long
def test_the_data_outlasts_a_run_until_its_directory_is_deleted(tmp_path, port, words):
    def run_until(number):
        with running(*DEMO, *words, "--json") as command:
            url = json.loads(command.stdout.readline())["VSYNC_URL"]
            with (
                dlm.connect(url) as locks,
                vsync.connect(url) as client,
                vsync.ReplicatedDict(client, "d") as shared,
            ):
                shared["starts"] = shared.get("starts", 0) + 1
                has_run = locks.once_per("job", 86_400, id, clock=lambda: 1e9, timeout=60)
                seen = locks.counter("n").add(timeout=60), has_run, shared["starts"]
                assert "configuration" not in {each.check for each in findings(client.status())}
            command.send_signal(number)
            command.wait(30)
        until(lambda: is_free(port), "the daemon's exit")
        return seen

    assert run_until(signal.SIGINT) == (1, True, 1)
    assert run_until(signal.SIGKILL) == (2, False, 2)
    assert run_until(signal.SIGINT) == (3, False, 3)
    shutil.rmtree(tmp_path / "d/node")
    assert run_until(signal.SIGINT) == (1, True, 1)


@pytest.mark.timing
@pytest.mark.live
@pytest.mark.long
def test_the_printed_lines_work_and_a_second_copy_is_refused(tmp_path, port, capsys):
    words = ["--dir", 'a "ü"', "--listen", f"127.0.0.1:{port}"]
    with running(*DEMO, *words, cwd=tmp_path) as first:
        exports = []
        while "Ctrl-C" not in (line := first.stdout.readline()):
            assert line
            exports += [line] * ("export" in line)
        with contextlib.chdir(tmp_path):
            assert demo.main(words) == 1
        assert "already running" in capsys.readouterr().err
        for lines in exports[:1], exports[1:]:
            script = f"{''.join(lines)}{sys.executable} -m dlm run x -- true"
            subprocess.run(["sh", "-ec", script], check=True, timeout=60)
        first.send_signal(signal.SIGINT)
        assert first.wait(30) == 0
    assert is_free(port)


@pytest.mark.timing
@pytest.mark.live
@pytest.mark.long
def test_the_command_fails_when_its_daemon_dies(words):
    with running(*DEMO, *words, "--json") as command:
        os.kill(json.loads(command.stdout.readline())["nodes"][0]["pid"], signal.SIGKILL)
        assert command.wait(30) == 1


@pytest.mark.timing
@pytest.mark.live
@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, for namespaces")
def test_it_is_the_first_process_of_a_container(tmp_path):
    """The container has a network of its own, so the test can use all addresses and the default port."""
    container = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", "sh", "-ec"]
    script = f"ip link set lo up; exec {' '.join(DEMO)} --dir {tmp_path} --listen 0.0.0.0 --json"
    with running(*container, script) as engine:
        remote = json.loads(engine.stdout.readline())["remote"]
        assert remote["VSYNC_URL"] == "vsync://127.0.0.1:7412"
        pid = int(Path(f"/proc/{engine.pid}/task/{engine.pid}/children").read_text())
        client = [sys.executable, "-m", "dlm", "run", "--url", "vsync://127.0.0.2", "x", "--", "true"]
        subprocess.run(["nsenter", f"--net=/proc/{pid}/ns/net", *client], env=os.environ | remote, check=True)
        os.kill(pid, signal.SIGTERM)
        assert engine.wait(30) == 0


def test_the_default_address_is_the_loopback(monkeypatch):
    def refuse(*arguments):
        asked.append(arguments)
        raise vsync.ConfigError("not started")

    asked = []
    monkeypatch.setattr(demo, "development_cluster", refuse)
    assert demo.main(["--dir", "d"]) == 1
    assert asked == [(Path("d"), "127.0.0.1", 7412)]


def test_the_keys_are_private_and_have_no_operator_rights(tmp_path, port):
    with development_cluster(tmp_path / "d", "127.0.0.1", port) as cluster:
        assert [path.stat().st_mode & 0o077 for path in (cluster.directory, cluster.key)] == [0, 0]
    assert [key.operator for key in read_key_list(str(tmp_path / "d/clients.keys"))[0].clients] == [False]
    assert (tmp_path / "d/.gitignore").read_text() == "*\n"


@pytest.mark.parametrize(("missing", "valid_keys"), [("client.key", 2), ("clients.keys", 1)])
def test_a_missing_key_file_is_replaced(tmp_path, port, missing, valid_keys):
    with development_cluster(tmp_path, "127.0.0.1", port) as cluster:
        before = cluster.key.read_text()
    (tmp_path / missing).unlink()
    with development_cluster(tmp_path, "127.0.0.1", port) as cluster:
        assert cluster.key.read_text() != before
    assert len(read_key_list(str(tmp_path / "clients.keys"))[0].clients) == valid_keys


def test_a_directory_with_other_files_is_left_alone(tmp_path, words):
    (tmp_path / "d/node").mkdir(parents=True)
    assert demo.main(words) == 1
    assert os.listdir(tmp_path / "d") == ["node"]


def test_a_port_in_use_names_the_option(port, words, capsys):
    with socket.create_server(("127.0.0.1", port)):
        assert demo.main(words) == 1
    assert "--listen" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("name", "cause"), [("file", "cannot be used"), ("d" * 100, "too long")], ids=["file", "long"]
)
def test_an_unusable_directory_is_refused(tmp_path, port, name, cause):
    (tmp_path / "file").touch()
    with pytest.raises(vsync.ConfigError, match=cause), development_cluster(tmp_path / name, "127.0.0.1", port):
        pass
