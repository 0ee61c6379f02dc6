"""Whole clusters change their key while locks are held, and are sent their own recorded traffic again."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
from unittest import mock

import pytest

import dlm
import vsync
from tests.live.helpers import counters, log_lines, status, view_ids, works
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.cli import run
from vsync.testing.local_cluster import die_with_parent
from vsync.transport.cluster_key import create_key_file
from vsync.transport.udp import UdpTransport
from vsync.transport.udp_encryption import CHANNEL_AT
from vsync.types.node_list import parse_address

pytestmark = [pytest.mark.live, pytest.mark.long]

STEPS = {
    1: 'key = "cluster.key"\nnext_key = "new.key"\n',
    2: 'key = "new.key"\nprevious_key = "cluster.key"\n',
    3: 'key = "new.key"\n',
}


def write(node, step):
    node.config.write_text(re.sub(r"(\w*key = .*\n)+", STEPS[step], node.config.read_text()))


def wait_until_all_know_the_keys(cluster):
    def known():
        return {str(status(cluster, name)["transport"]["keys"]) for name in cluster.names}

    until(lambda: len(known()) == 1, "all nodes know the keys of all")


@pytest.mark.parametrize("kind", ["zmq", "udp"])
def test_the_key_is_changed_without_a_view_change_or_a_lost_lock(kind, capsys):
    with LiveCluster(3, settings={"transport": kind}) as cluster, contextlib.ExitStack() as opened:
        new, a = create_key_file(cluster.folder / "new.key"), cluster["a"]
        held = [
            opened.enter_context(contextlib.closing(dlm.connect(node.url))).acquire(node.name)
            for node in cluster.nodes
        ]
        wait_until_all_know_the_keys(cluster)
        views, shown = view_ids(cluster), []
        write(a, 2)
        assert run(["keys", "reload", "-u", a.url]) == 1
        assert f"node b does not accept key {new.fingerprint}" in capsys.readouterr().err
        for step in STEPS:
            for node in cluster.nodes:
                write(node, step)
                assert run(["keys", "reload", "-u", node.url]) == 0
                assert new.fingerprint in capsys.readouterr().out
                works(cluster)
                wait_until_all_know_the_keys(cluster)
                assert run(["keys", "show", "--json", "-u", a.url]) == 0
                shown.append("".join(str(row["step"])[0] for row in json.loads(capsys.readouterr().out)["nodes"]))
        assert shown == ["100", "110", "111", "211", "221", "222", "322", "332", "NNN"]
        assert view_ids(cluster) == views
        assert not any(each.lost.is_set() for each in held)


class Service(LiveCluster):
    """Daemons as a service manager starts them: without a terminal, and not under nohup."""

    def _start(self, node):
        tie = die_with_parent()
        with node.log.open("ab") as log:
            node.process = subprocess.Popen(
                self._command(node), stderr=log, start_new_session=True, env=self._next_environment(node),
                preexec_fn=lambda: (tie(), signal.signal(signal.SIGHUP, signal.SIG_DFL)),
            )  # fmt: skip


def test_sighup_reads_the_keys_and_a_missing_file_changes_nothing():
    with Service(1) as cluster:
        a = cluster["a"]
        write(a, 1)
        a.process.send_signal(signal.SIGHUP)
        assert "new.key is missing" in until(lambda: log_lines(a, "not_reloaded"), "the refusal")[0]
        new = create_key_file(cluster.folder / "new.key")
        a.process.send_signal(signal.SIGHUP)
        until(lambda: status(cluster, "a")["transport"]["keys"][0]["next_key"] == new.fingerprint, "the next key")


class Recorded:
    """Three udp nodes in this process, and every datagram that they have sent."""

    def __init__(self, monkeypatch):
        self.cluster = LiveCluster(3, settings={"transport": "udp"})
        self.nodes, self.datagrams, put = {}, [], UdpTransport._put

        def recording(transport, node, link, wire):
            self.datagrams.append((node, wire))
            return put(transport, node, link, wire)

        monkeypatch.setattr(UdpTransport, "_put", recording)

    def start(self, names):
        for name in names:
            files, state = self.cluster[name], self.cluster.folder / name
            with mock.patch.dict(os.environ, self.cluster._next_environment(files)):
                self.nodes[name] = vsync.Node(config=files.config, state_dir=state, socket=files.socket).start()
        if len(self.nodes) > 1:
            self.cluster.wait_view(self.nodes)

    def stop(self, names):
        for name in names:
            self.nodes.pop(name).stop()

    def replay(self):
        """Send each running node all that was ever meant for it: with one bit turned, and as it was."""
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            for count, (node, wire) in enumerate(list(self.datagrams)):
                files = self.cluster.nodes[node - 1]
                if files.name in self.nodes:
                    host, port = parse_address(files.address)
                    forged = bytearray(wire)
                    forged[count % len(wire)] ^= 1
                    for datagram in (forged, wire):
                        sender.sendto(datagram, (host, port + (wire[CHANNEL_AT] & 1)))
                    if count % 16 == 0:
                        self.nodes[files.name].status()  # lets the node read, so that its buffers lose nothing

    def count(self):
        """Add one to a counter at each node, which fails if a released lock has come back."""
        values = []
        for node in self.nodes.values():
            with dlm.Client(node) as locks, locks.counter("n") as counter:
                values.append(counter.add(timeout=60))
        return values

    def check_that_a_replay_has_no_effect(self):
        with dlm.Client(self.nodes["a"]) as locks, locks.lock("held", timeout=60) as held, locks.counter("n"):
            last, view = self.count()[-1], self.cluster.wait_view(self.nodes)
            refused = self.nodes["a"].status()["io"]["auth_failures"]
            self.replay()
            assert self.count() == [last + 1 + each for each in range(len(self.nodes))]
            assert self.nodes["a"].status()["io"]["auth_failures"] > refused
            assert self.cluster.wait_view(self.nodes) == view
            assert not held.lost.is_set()

    def close(self):
        self.stop(list(self.nodes))
        self.cluster.close()


def test_replayed_and_forged_datagrams_have_no_effect_across_restarts_and_a_key_change(monkeypatch):
    with contextlib.closing(Recorded(monkeypatch)) as recorded:
        create_key_file(recorded.cluster.folder / "new.key")
        recorded.start("abc")
        recorded.check_that_a_replay_has_no_effect()
        for step in STEPS:
            wait_until_all_know_the_keys(recorded.cluster)
            for name, node in recorded.nodes.items():
                write(recorded.cluster[name], step)
                node.reload_keys()
            recorded.stop("c")
            recorded.start("c")
            recorded.check_that_a_replay_has_no_effect()


def test_datagrams_of_a_node_that_is_gone_have_no_effect_on_nodes_that_have_restarted(monkeypatch):
    with contextlib.closing(Recorded(monkeypatch)) as recorded:
        recorded.start("c")
        until(lambda: counters(recorded.cluster, "c")["memb_merge_detect_tx"], "c looks for other rings")
        recorded.start("ab")
        recorded.stop("cba")
        recorded.start("ab")
        recorded.check_that_a_replay_has_no_effect()
        assert recorded.nodes["a"].status()["transport"]["keys"][2]["key"] is None
