"""Hosts with systemd that are connected by a bridge."""

import contextlib
import os
import sys
from pathlib import Path

from tests.lab.ring.network_namespaces import ip
from tests.operating.container import booted
from tests.operating.units import DROP_INS, SOURCE


@contextlib.contextmanager
def lan(folder):
    """Yield a function that boots a new host. The n-th one has the address 10.0.0.n."""
    bridge, numbers = f"vsm{os.getpid()}", iter(range(1, 9))
    with contextlib.ExitStack() as stack:
        ip("link", "add", bridge, "up", "type", "bridge")
        stack.callback(ip, "link", "del", bridge)

        def new_host(name, installed=True):
            number = next(numbers)
            host = stack.enter_context(booted(folder / name, f"{name}.example.org"))
            port = f"{bridge}p{number}"
            ip("link", "add", port, "type", "veth", "peer", "name", "e0", "netns", str(host.pid))
            ip("link", "set", port, "master", bridge, "up")
            host(f"ip addr add 10.0.0.{number}/24 dev e0; ip link set e0 up")
            host.write(f"{DROP_INS}/test.conf", SOURCE)
            if installed:
                host(f"{Path(sys.executable).parent}/vsync install")
            return host

        yield new_host
