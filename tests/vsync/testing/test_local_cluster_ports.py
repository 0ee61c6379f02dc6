"""Ports for tests that run side by side."""

import subprocess
import sys

from vsync.testing import local_cluster


def test_another_process_is_not_given_a_port_that_is_not_bound_yet():
    (port,) = local_cluster.free_ports(1)
    program = f"import vsync.testing.local_cluster as ports; ports.PORTS = [{port}, {port}]; ports.free_ports(1)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "there are no 1 free ports" in done.stderr


def test_a_process_is_not_given_a_port_twice():
    found = local_cluster.free_ports(40) + local_cluster.free_ports(40)
    assert len(set(found)) == 80
