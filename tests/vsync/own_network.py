"""Runs a program in a network namespace of its own, in which it may change the firewall and the settings."""

import os
import shutil
import subprocess
import sys

import pytest

needs_namespaces = pytest.mark.skipif(
    os.geteuid() != 0 or not all(map(shutil.which, ("unshare", "nft", "ip"))),
    reason="needs root, unshare, nft and ip",
)


def output_in_own_network(setup, program, *arguments):
    """Run the shell commands ``setup``, and then the Python program. The mounts are private too."""
    script = f'ip link set lo up; {setup}; exec "$@"'
    command = ["unshare", "--net", "--mount", "sh", "-ec", script, "sh", sys.executable, "-c", program]
    return subprocess.check_output([*command, *map(str, arguments)], text=True, timeout=60).strip()
