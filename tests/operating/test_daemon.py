"""``vsyncd`` as a service: what it sends to a real notify socket, its log file, and the host's name."""

import os
import signal
import socket
import threading
from functools import partial
from types import SimpleNamespace

import pytest

import vsync
from tests.vsync.daemons import Daemons, some_daemons
from tests.waiting import until
from vsync import daemon
from vsync.config.file import load
from vsync.errors import ConfigError
from vsync.runtime.node import post_to_ring
from vsync.runtime.systemd import Systemd

daemons = pytest.fixture(some_daemons)


@pytest.fixture
def pair(request):
    return request.getfixturevalue("daemons")


@pytest.fixture
def manager(tmp_path, monkeypatch):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "notify"))
        listener.settimeout(60)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        yield listener


def log_to(pair, path):
    pair.file.write_text(pair.file.read_text().replace("[daemon]", f'[daemon]\nlog_file = "{path}"'))


def test_the_watchdog_is_fed_only_while_the_ring_turns(pair, manager, monkeypatch):
    monkeypatch.setenv("WATCHDOG_USEC", "40000")
    systemd, go = Systemd(), threading.Event()
    assert not {"NOTIFY_SOCKET", "WATCHDOG_USEC"} & set(os.environ)
    with vsync.Node("a", pair.file, services=[]) as node:  # without quorum
        post_to_ring(node, go.wait)
        systemd.feed_watchdog(partial(post_to_ring, node))
        manager.settimeout(0.2)
        with pytest.raises(TimeoutError):
            manager.recv(100)
        go.set()
        manager.settimeout(60)
        assert [manager.recv(100) for _ in range(3)] == [b"WATCHDOG=1"] * 3
    systemd.close()


@pytest.mark.parametrize(
    ("period", "pid"), [("", ""), ("0", ""), ("-1", ""), ("9" * 5000, ""), ("1000", "0")], ids=range(5)
)
def test_a_watchdog_that_is_off_or_of_another_process(manager, monkeypatch, period, pid):
    monkeypatch.setenv("WATCHDOG_USEC", period)
    monkeypatch.setenv("WATCHDOG_PID", pid)
    systemd, before = Systemd(), set(threading.enumerate())
    systemd.feed_watchdog(lambda call: None)
    systemd.close()
    assert set(threading.enumerate()) <= before


@pytest.mark.live
@pytest.mark.long
def test_a_reload_is_reported_and_opens_the_log_again(pair, manager, tmp_path):
    def reload():
        process.send_signal(signal.SIGHUP)
        assert manager.recv(1000).startswith(b"RELOADING=1\nMONOTONIC_USEC=")
        assert manager.recv(1000) == b"READY=1"

    log = tmp_path / "log/a.log"
    log.parent.mkdir()
    log_to(pair, tmp_path / "log/{node}.log")
    process = pair.start("a", WATCHDOG_USEC="3600000000")
    assert manager.recv(1000).startswith(b"READY=1\n")
    assert manager.recv(1000) == b"WATCHDOG=1"
    log.rename(tmp_path / "old")
    reload()
    until(lambda: "reloaded" in log.read_text(), "the new file")
    moved = log.parent.rename(tmp_path / "moved") / log.name
    reload()
    until(lambda: "log_file_not_opened" in moved.read_text(), "the error in the old file")
    assert pair.stop("a") == (0, "")


def test_systemd_is_told_why_the_start_fails(pair, manager, tmp_path, capsys):
    log_to(pair, tmp_path / "missing/log")
    assert daemon.main(["-c", str(pair.file), "-n", "a"]) == 1
    assert "correct [daemon] log_file" in capsys.readouterr().err
    assert manager.recv(1000).startswith(b"STATUS=the log file ")


@pytest.mark.parametrize(
    ("host", "expected"),
    [("A", 1), ("a.x", 1), ("a.y", 2), ("b", 3), ("b.y", "None is"), ("c", "Several are"), ("2", "None is")],
)
def test_the_node_is_named_like_the_host(tmp_path, monkeypatch, host, expected):
    file = Daemons(tmp_path, ["a", "a.y", "B.x", "c.x", "c.y"]).file
    monkeypatch.setattr(os, "uname", lambda: SimpleNamespace(nodename=host))
    assert load(file, "c.y").cluster.node == 5
    if isinstance(expected, int):
        assert load(file).cluster.node == expected
    else:
        with pytest.raises(ConfigError, match=f"{expected} named like this host, '{host}'"):
            load(file)
