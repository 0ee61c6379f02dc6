"""In a container, no remedy mentions systemd."""

import re
import subprocess
import sys

import pytest

from tests.vsync.some_statuses import cluster
from vsync.cluster.setup.diagnosis import LocalHost
from vsync.monitoring.health import findings, remedies, unreachable
from vsync.monitoring.health.finding import Site

SYSTEMD = re.compile("systemd|systemctl|journalctl|timedatectl|LimitNOFILE")
POD, COMPOSE = "/var/lib/vsync/node", "/var/lib/vsync/state"
CLIENT_MESSAGES = """
import os, socket, sys
real = os.path.isdir
os.path.isdir = lambda path: sys.argv[2] == "True" if path == "/run/systemd/system" else real(path)
from vsync.flows.dialer import SILENT
from vsync.client import probe
from vsync.ipc.room import NO_DESCRIPTORS
from vsync.ipc.socket_channel import refusal
with socket.socket(socket.AF_UNIX) as silent:
    silent.bind(sys.argv[1])
    silent.listen()
    print(SILENT, NO_DESCRIPTORS, refusal(sys.argv[1], TimeoutError()), sep="\\n")
    probe.thread_states = lambda pid: set()
    print(probe.probe(sys.argv[1], timeout=0.01).trouble)
    for state in ("lacks_descriptors", "is_frozen"):
        setattr(probe, state, lambda pid: True)
        print(probe.probe(sys.argv[1], timeout=0.01).trouble)
"""


def with_dead_node(state_dir, pid):
    return cluster(absent="c", cause="died", seen="refused") | {"state_dir": state_dir, "pid": pid}


def remedy(status, site=None):
    return " ".join(each.remedy for each in findings(status, site))


@pytest.mark.parametrize("state_dir", [POD, COMPOSE])
def test_a_daemon_that_is_process_1_is_handled_through_its_container(state_dir):
    text = remedy(with_dead_node(state_dir, 1))
    assert "docker logs" in text
    assert "start the container of c" in text
    assert not SYSTEMD.search(text)


@pytest.mark.parametrize("has_systemd", [False, True])
def test_the_usual_paths_suggest_systemd_only_where_it_runs(monkeypatch, has_systemd):
    monkeypatch.setattr("vsync.cluster.setup.diagnosis.has_systemd", lambda: has_systemd)
    status = with_dead_node(POD, 7)
    assert bool(SYSTEMD.search(remedy(status, LocalHost("s").site(Site.of(status))))) == has_systemd


def test_the_remedies_that_are_the_same_everywhere():
    texts = [words for _, words in (*remedies._BY_HAND.values(), *remedies._BEFORE_START.values())]
    assert not SYSTEMD.findall(" ".join([*texts, Site().log(), unreachable(OSError()).remedy]))


@pytest.mark.parametrize("has_systemd", [False, True])
@pytest.mark.long(except_every=2)
def test_the_messages_of_clients(tmp_path, has_systemd):
    command = [sys.executable, "-c", CLIENT_MESSAGES, "./s", str(has_systemd)]
    lines = subprocess.check_output(command, cwd=tmp_path, text=True).splitlines()
    assert [bool(SYSTEMD.search(line)) for line in lines] == [has_systemd] * 6
