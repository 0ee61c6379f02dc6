"""Embedded nodes with seeds, each at a loopback address of its own."""

import itertools
import os
import random

import vsync
from vsync.testing.local_cluster import free_ports

SECRET = "5f0c9b1e7a3d48c2b6e19f04d7a8c35e"
_NETWORK = f"127.{random.SystemRandom().randrange(16, 250)}.{os.getpid() % 250}"
_HOSTS = itertools.count(1)


def new_address():
    return f"{_NETWORK}.{next(_HOSTS)}:{free_ports(1)[0]}"


def seeded(directory, address=None, **arguments):
    """Return a node that has not been started. By default it is its own seed, and founds a cluster alone."""
    address = address or new_address()
    alone = {} if "seeds" in arguments else {"seeds": address, "expect": 1}
    usual = {"name": directory.name, "state_dir": directory, "address": address, "secret": SECRET}
    return vsync.Node(**alone | usual | arguments)


def votes(node):
    return {row["name"]: row["votes"] for row in node.status()["nodes"]}
