"""Connections to a name that has an IPv6 and an IPv4 address, behind a real firewall."""

import os
import socket

import pytest

from tests.vsync.own_network import needs_namespaces, output_in_own_network
from vsync.ipc.remote import host_names
from vsync.testing.local_cluster import free_ports

DROP_IPV6 = "nft add table ip6 f; nft add chain ip6 f in '{ type filter hook input priority 0; policy drop; }'"
#: An attempt that waited for the silent address would outlast the test.
PRELUDE = """
import asyncio, socket, sys, threading, time
from tests.vsync.ipc.remote.ports import Port
from vsync.ipc import aio, socket_channel
from vsync.ipc.remote import dial, host_names
from vsync.cluster.management import port_calls
from vsync.cluster.setup import restore

dial.CONNECT_S = port_calls.CONNECT_S = restore.ANSWER_S = 1000
assert [ip for *_, (ip, *_) in socket.getaddrinfo("node", 1, type=socket.SOCK_STREAM)] == ["::1", "127.0.0.1"]
port = Port(sys.argv[1])
number = port.address[1]
url = f"vsync://node:{number}?key={sys.argv[2]}"

def serve():
    while not port.admitted:
        port.work()
        time.sleep(0.002)
    port.welcome_all()

async def with_asyncio():
    return (await aio.connect(url)).welcome["cluster"]

threading.Thread(target=serve, daemon=True).start()
"""
CALLERS = {
    "threads": 'socket_channel.connect(url).welcome["cluster"] == "test"',
    "asyncio": 'asyncio.run(with_asyncio()) == "test"',
    "join port": 'port_calls._open(f"node:{number}", time.monotonic() + 1000, None).getpeername() == port.address',
    "restore": 'restore._accepts_connections(f"node:{number}")',
}


@pytest.fixture
def behind_firewall(tmp_path, files):
    (tmp_path / "hosts").write_text("::1 node\n127.0.0.1 node\n")
    setup = f"mount --bind {tmp_path}/hosts /etc/hosts; {DROP_IPV6}"
    return lambda program: output_in_own_network(setup, PRELUDE + program, *files)


@needs_namespaces
@pytest.mark.live
@pytest.mark.parametrize("caller", CALLERS)
def test_a_firewall_that_drops_ipv6_does_not_hold_a_connection_up(behind_firewall, caller):
    assert behind_firewall(f"print({CALLERS[caller]})") == "True"


@needs_namespaces
@pytest.mark.live
def test_a_silent_address_does_not_hide_a_refusal_and_two_silent_ones_time_out(behind_firewall):
    program = """
for addresses, timeout in (([("::1", 1), ("127.0.0.1", 1)], 1000), ([("::1", 1), ("::1", 2)], 0.1)):
    try:
        host_names.connect_to_any(addresses, timeout)
    except OSError as error:
        print(type(error).__name__)
"""
    assert behind_firewall(program).split() == ["ConnectionRefusedError", "TimeoutError"]


@pytest.mark.parametrize("step", [1, -1], ids=["first", "last"])
def test_a_refusal_costs_no_wait_and_no_descriptor(monkeypatch, step):
    monkeypatch.setattr(host_names, "NEXT_ADDRESS_S", 1000)
    closed, before = free_ports(1)[0], len(os.listdir("/proc/self/fd"))
    with socket.create_server(("127.0.0.1", 0)) as server:
        addresses = [("127.0.0.1", closed), server.getsockname()][::step]
        with host_names.connect_to_any(addresses, 500) as connection:
            assert (connection.getpeername(), connection.gettimeout()) == (server.getsockname(), 500)
    assert len(os.listdir("/proc/self/fd")) <= before


def test_the_families_of_a_name_alternate(monkeypatch):
    ips = "2001:db8::1", "2001:db8::2", "192.0.2.1"
    infos = [(socket.AF_INET6 if ":" in ip else socket.AF_INET, 0, 0, "", (ip, 7)) for ip in ips]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: infos)
    monkeypatch.setattr(host_names, "_remembered", {})
    assert [ip for ip, _ in host_names.resolve(("all.test", 7))] == ["2001:db8::1", "192.0.2.1", "2001:db8::2"]
