"""Nodes in this process, over every network: they form one view and agree on what they are told of it."""

from __future__ import annotations

import contextlib
import re

import pytest

import vsync
from tests.timers import timers
from tests.vsync.transport.ports import free_ports
from tests.waiting import until
from vsync.transport.cluster_key import create_key_file


@pytest.mark.parametrize("links", [1, 8])
@pytest.mark.parametrize("kind", ["zmq", "udp"])
@pytest.mark.long(except_every=3)
def test_three_nodes_with_a_key_form_one_view(kind: str, links: int) -> None:
    ports = free_ports(3)
    peers = tuple(
        vsync.Peer(n, f"n{n}", tuple(f"127.0.0.{link}:{port}" for link in range(1, links + 1)))
        for n, port in enumerate(ports, 1)
    )
    options = vsync.TransportConfig(kind, vsync.ClusterKey.generate())
    with contextlib.ExitStack() as stack:
        configs = [vsync.ClusterConfig("x", n, peers, timers(keep=0)) for n in (1, 2, 3)]
        nodes = [stack.enter_context(vsync.Node(config=c, transport=options, services=[])) for c in configs]
        for node in nodes:
            until(lambda node=node: len((node.status()["view"] or {"members": []})["members"]) == 3)
            until(lambda node=node: all(row["state"] == "up" for row in node.status()["transport"]["links"]))
        status = nodes[0].status()["transport"]
        assert status["name"] == kind
        assert options.key is not None
        assert status["key"] == options.key.fingerprint
        assert len(status["links"]) == 2 * links
        assert sum(row["used"] for row in status["links"]) == 2


def test_the_remedy_for_a_missing_key_works_as_written(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    peers = tuple(vsync.Peer(n, f"n{n}", (f"127.0.0.1:{port}",)) for n, port in enumerate(free_ports(2), 1))
    config = vsync.ClusterConfig("x", 1, peers)
    with pytest.raises(vsync.ConfigError) as refusal:
        vsync.Node(config=config).start()
    create_key_file("cluster.key")
    argument = re.search(r"pass (transport=\S+\))", str(refusal.value))
    assert argument
    with eval(f"vsync.Node(config=config, {argument[1]})") as node:
        assert node.status()["node"]["name"] == "n1"
