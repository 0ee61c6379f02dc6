"""The two promises: the stored data of every release opens, and the last release's programs and nodes still work.

Each release has a folder here, named by its commit. All keys are throw-away test data. Only the last one has::

    *.whl                       the release itself, by ``pip wheel --no-deps .``
    documented.json             the names, commands, flags, settings and metrics of its ``docs/reference/``,
                                and the fields of ``--json``
    examples/                   the Python blocks of its user manual and its docstrings, with their output

The folders up to 62f31b4c have this stored data::

    cluster.toml, cluster.key   three nodes a, b and c, with relative paths
    a.state, b.state, c.state   their state directories after one node got two votes by ``vsync nodes set``
    a.state/flight              a flight recording, by ``vsync record dump``
    locks.record                ``dlm record`` at a, while locks came and went at a and b
    locks.events, locks.table   what ``dlm replay`` and ``dlm replay --state`` print of it
    facts.json                  what the release reads in the state directories, by ``tests/released/facts.py``
    every-key.toml              a configuration with every key that the release knows

Those of later ones also have::

    manual/                     x, y and z under policy ``manual``; word 2 names x and y, z has word 1
    remote.toml, clients.keys   node a with remote clients; it accepts ``live.key``, and ``revoked.key`` no more
    limits.record.xz            a lock recording that reaches the table's limits, by ``tests/released/limits.py``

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
    shipped/                    the release's configuration files and its Kubernetes manifest of the nodes

Their ``locks.record`` has pins.

Since 74ccb8c2 ``managed/`` was founded by ``vsync up``, no node has moved, and they also have::

    */dlm.saved                 the saved lock tables of a and b, of p and q, and of the single node
    single/                     the only node of a cluster of ``vsync init``, without autopilot
    managed/waiting             a host of another cluster that has only waited for its second seed
    managed/*.secret            the valid join secret, and the former one, which the waiting host uses
    managed/snapshots/          snapshot files of replicas at p and q; ``dict-p`` is older than ``dict-q``

``74ccb8c2/literal/`` has two clusters of one node, whose join secrets later releases would read differently.

Since 62f31b4c the configurations of ``managed/`` are declared ones, the join secret of ``managed/waiting`` is in
``managed/later.env``, and they also have::

    managed/standby             a node without a vote, because the cluster has ``--voters 3``
    managed/gone                killed and then removed, which only the others know; it had four overdue locks
    managed/snapshots/workers/  a directory of snapshots that several programs share
    */vsyncd.toml.used          the marker of a host that has been a node
    lone/                       the only node of a cluster of ``vsync up --expect 1``

0a57a15a has only ``managed/``, ``contents.json`` and ``shipped/``, because its only new format is that of ``seeds``
at ``managed/standby``, a host of ``vsync up --no-vote``. Its ``unsettled.snapshot`` has a version, queued writes
and a tail; ``tests/released/unsettled_snapshot.py`` has made it, and has printed ``unsettled.writes``.

``recordings/roll-call.rec`` is a flight recording from the simulator of 62f31b4c.

4bfd287e has the stores ``facts.db`` and ``states.db``. They are large, so its nodes are in archives.
``tests/released/samples_of_0_7_0.py`` has their contents::

    killed.tar.xz               p, q and r after ``kill -9``, with files ``*.db-wal``; r lacks the last writes
    stopped.tar.xz              the same nodes after more writes and a graceful stop; p and q have a saved table
    upgraded.tar.xz             the nodes of 0a57a15a, after the release has imported their dictionary
    restored.tar.xz             a node of ``vsync restore`` whose loss has not been accepted
    embedded.tar.xz             a single embedded node, with ``[states]`` in its configuration
    cluster.backup              a backup with facts; ``exports.tar.xz`` has two states from the same time
    *.key, join.secret          the client keys of two users, a revoked one, and the join secret
    locks.record, flight.record a lock recording with all recipes, and a flight recording
    stored.json                 the values that the cluster has chosen, such as fencing tokens

To add a release, store samples of its new formats with its own programs, and append it to ``VERSIONS`` in
``cluster.py``. Kill the nodes for one sample, because a graceful stop leaves no ``*.db-wal``. Run the scripts with
``python -P -m``, with the release's package in ``PYTHONPATH`` and its programs in ``PATH``. Delete the wheel,
``documented.json`` and ``examples/`` of its predecessor. Stored data never changes, because users have the same
data on their disks.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.released.cluster import COMPLETE, LAST, SIXTH, Cluster, Package, check_logs


@pytest.fixture(scope="session", params=COMPLETE[::-1], ids=lambda path: path.name)
def release(request: pytest.FixtureRequest) -> Path:
    """The folder of each release that no mark excludes. The newest comes first, as the main case of a test."""
    return request.param


@pytest.fixture(scope="session")
def today() -> Package:
    """The package that is tested."""
    return Package(Path(sys.executable).parent)


@pytest.fixture(scope="session")
def old(made_once: Callable) -> Package:
    """The last release, installed in a folder of its own. All workers of xdist share it."""
    return made_once(LAST.name, partial(Package.install, LAST))


@pytest.fixture
def fresh() -> Iterator[Cluster]:
    """A static cluster before its first start."""
    with Cluster(SIXTH, states=False) as cluster:
        yield cluster
        check_logs(cluster.folder)
