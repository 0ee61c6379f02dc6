"""What former releases promised, kept by every later one: stored data opens, programs run, clusters are upgraded.

Each release has a folder here, named by its commit; a test runs once for each, unless a mark from
``cluster.py`` selects some of them. All keys are throw-away test data. A folder holds::

    *.whl                       the release itself, by ``pip wheel --no-deps .``
    cluster.toml, cluster.key   three nodes a, b and c, with relative paths
    a.state, b.state, c.state   their state directories after one node got two votes by ``vsync nodes set``
    a.state/flight              a flight recording, by ``vsync record dump``
    locks.record                ``dlm record`` at a, while locks came and went at a and b
    locks.events, locks.table   what ``dlm replay`` and ``dlm replay --state`` print of it
    facts.json                  what the release reads in the state directories, by ``tests/released/facts.py``
    surface.json                what programs and scripts can name, by ``tests/released/surface.py``
    every-key.toml              a configuration with every key that the release knows
    examples/                   the Python blocks of README.md and docs/, with the output that is shown for them

That of the first release also has::

    tests/                      tests of the release that use public names, as they were, and what they need

Those of later ones also have::

    manual/                     x, y and z under policy ``manual``; word 2 names x and y, z has word 1
    remote.toml, clients.keys   node a with remote clients; it accepts ``live.key``, and ``revoked.key`` no more
    limits.record.xz            a lock recording that reaches the table's limits, by ``tests/released/limits.py``
    api.json                    entry points, metrics, keys of the configuration, bases of errors, fields of tuples

Since 68a3f4d they also have::

    managed/p, q, r             nodes made by ``vsync init`` and ``join``, after a key rotation; paths are relative
    managed/*.key               client keys; r was down when ``revoked.key`` was revoked, so its key store is older
    managed/*.invitation        an open invitation and a revoked one

Since e4889033 no key store is older than the others, and they also have::

    managed/r                   moved to another port; it had the only copy of ``sample/dict``, and stopped first
    managed/gone                a removed node that has learned of its removal
    managed/cluster.backup      by ``vsync backup``
    operator.key                a client key with operator rights; ``managed/`` has one, too
    contents.json               what the release reads in its binary files, by ``tests/released/contents.py``
    changes.json                more fields of ``--json``, by ``tests/released/changes.py``
    examples/docstrings.md      the examples of the API reference
    shipped/                    the release's configuration files and its Kubernetes manifest of the nodes

Their ``locks.record`` has pins. Their ``examples/`` omit the pages for developers, and their ``surface.json`` and
``api.json`` have only the names of the API reference, so that no further internal name is frozen.

Since 74ccb8c2 ``managed/`` was founded by ``vsync up``, no node has moved, and they also have::

    */dlm.saved                 the saved lock tables of a and b, of p and q, and of the single node
    single/                     the only node of a cluster of ``vsync init``, without autopilot
    managed/waiting             a host of another cluster that has only waited for its second seed
    managed/*.secret            the valid join secret, and the former one, which the waiting host uses
    managed/snapshots/          snapshot files of replicas at p and q; ``dict-p`` is older than ``dict-q``

Their ``api.json`` omits special methods that only raise an error with advice.

Since 62f31b4c the configurations of ``managed/`` are declared ones, the join secret of ``managed/waiting`` is in
``managed/later.env``, and they also have::

    managed/standby             a node without a vote, because the cluster has ``--voters 3``
    managed/gone                killed and then removed, which only the others know; it had four overdue locks
    managed/snapshots/workers/  a directory of snapshots that several programs share
    */vsyncd.toml.used          the marker of a host that has been a node
    lone/                       the only node of a cluster of ``vsync up --expect 1``

``recordings/roll-call.rec`` is a flight recording from the last release's simulator: node 1 of four, after a path
broke. Only the last release's flight recordings are replayed, so replace it when you add a release.

To add a release, make such a folder with that release's own programs, and append it to ``RELEASES`` in
``cluster.py``. Run the scripts with ``python -P -m``, with the release's package in ``PYTHONPATH`` and its programs
in ``PATH``. Existing files never change, because users have the same data on their disks.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.released.cluster import LAST, NAMES, RELEASES, Cluster, Package

collect_ignore_glob = ["*/tests"]  # ``test_programs.py`` runs them, apart from the tests of today


@pytest.fixture(scope="session", params=RELEASES[::-1], ids=lambda path: path.name)
def release(request: pytest.FixtureRequest) -> Path:
    """The folder of a release. The newest comes first, because it is the main case of a test."""
    return request.param


@pytest.fixture(scope="session")
def today() -> Package:
    """The package that is tested."""
    return Package(Path(sys.executable).parent)


@pytest.fixture(scope="session")
def installed(made_once: Callable) -> Callable[[Path], Package]:
    """A function that returns the package of any release. All workers of xdist share one installation."""
    return lambda release: made_once(release.name, partial(Package.install, release))


@pytest.fixture(scope="session")
def old(release: Path, installed: Callable[[Path], Package]) -> Package:
    """The release, installed in a folder of its own."""
    return installed(release)


@pytest.fixture
def fresh(release: Path) -> Iterator[Cluster]:
    """The cluster of the release before its first start."""
    with Cluster(release, states=False) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def mixed(release: Path, old: Package, today: Package) -> Iterator[Cluster]:
    """A running cluster whose node a is of the release, if that is the last one. Else all nodes are today's."""
    with Cluster(release, states=False) as cluster:
        for node in NAMES:
            cluster.start(node, old if node == "a" and release == LAST else today)
        cluster.together()
        yield cluster
        cluster.together()
        for log in cluster.folder.glob("*.log"):
            assert not any(
                word in log.read_text() for word in ("Traceback", "diverged", "garbage", "damaged", "corrupt")
            )
