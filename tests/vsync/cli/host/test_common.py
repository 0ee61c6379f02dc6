"""What the host commands print about a new node."""

import re
from types import SimpleNamespace

import pytest

from vsync.cli.host.common import report_node


@pytest.mark.parametrize(
    ("transport", "expected"),
    [
        ("zmq", ["TCP ports 7420 and 7423", "UDP port 7420", "TCP port 7422"]),
        ("udp", ["UDP ports 7420 and 7421", "TCP port 7423", "TCP port 7422"]),
    ],
)
def test_only_ports_that_the_node_uses_are_named(transport, expected, capsys):
    status = {
        "cluster": "demo",
        "node": {"id": 1},
        "nodes": [{"id": 1, "name": "a", "address": "127.0.0.1:7420", "member": True, "votes": 1}],
        "key_store": {"votes_due": []},
        "transport": {"name": transport},
    }
    report_node(SimpleNamespace(is_system=True), status, as_json=False)
    assert re.findall(r"(?:TCP|UDP) ports? \d+(?: \w+ \d+)?", capsys.readouterr().err) == expected
