"""The server behind the join port, the metrics and the live page."""

import pytest

from tests.vsync.own_network import needs_namespaces, output_in_own_network

PROGRAM = """
import socket, socketserver
from vsync.ipc.bounded_server import BoundedServer

with BoundedServer(("::", 7413), socketserver.BaseRequestHandler):
    for family, ip in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")):
        print(socket.socket(family).connect_ex((ip, 7413)))
"""


@pytest.mark.live
@needs_namespaces
def test_the_ipv6_wildcard_includes_ipv4_despite_bindv6only():
    assert output_in_own_network("echo 1 > /proc/sys/net/ipv6/bindv6only", PROGRAM).split() == ["0", "0"]
