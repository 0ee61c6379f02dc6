"""The steps of a rolling upgrade, and clients of both releases."""

import contextlib

import dlm
from tests.released.cluster import LIMIT_S, NAMES
from tests.waiting import until

PROGRAM = """
import math, sys, dlm
from tests.live.facts import add, run_job
locks = dlm.Client(sys.argv[1], patience=math.inf)
"""


def client(cluster, node="b"):
    return contextlib.closing(dlm.connect(cluster.url(node), patience=LIMIT_S))


def found(cluster, package, keep_ms=1000):
    """After each crash, grants wait for the keep time."""
    cluster.configure("[daemon]", f"[timing]\nkeep_ms = {keep_ms}\n[daemon]")
    start(cluster, dict.fromkeys(NAMES, package))


def start(cluster, packages):
    for node, package in packages.items():
        cluster.start(node, package)
    cluster.together("".join(packages))


def replace(cluster, nodes, package):
    for node in nodes:
        cluster.leave(node)
        cluster.start(node, package)
        cluster.together()
        until(lambda node=node: cluster.status(node)["services"]["dlm"]["waiting"] == [], f"the table at {node}")
