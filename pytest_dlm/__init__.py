"""The pytest plugin: clusters for the tests of programs that use locks and groups (docs/pytest.md).

pytest loads this module for every project in the environment. So it stands outside of ``dlm``, and imports that
only when a test asks for a fixture.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any, TypeVar, cast

import pytest

if TYPE_CHECKING:
    from dlm.testing.clusters import Cluster, DaemonCluster, MemoryCluster

_C = TypeVar("_C", bound="Cluster")
_CLUSTER: pytest.StashKey[Cluster] = pytest.StashKey()


def pytest_configure(config: pytest.Config) -> None:
    """Make the marker known."""
    config.addinivalue_line("markers", "dlm(nodes=3, config=''): options of dlm_cluster and dlm_daemons")


@pytest.fixture
def dlm_cluster(request: pytest.FixtureRequest) -> Iterator[MemoryCluster]:
    """Provide an in-memory cluster whose clock and faults are controlled by the test.

    Each test gets a new :class:`~dlm.testing.clusters.MemoryCluster` with the nodes ``a``, ``b`` and ``c``.
    :class:`dlm.Client` reaches node ``a`` by default. To change the cluster, pass the arguments of
    :class:`~dlm.testing.clusters.Cluster` as keywords to ``pytest.mark.dlm``.
    """
    from dlm.testing.clusters import MemoryCluster

    yield from _running(MemoryCluster, request.node)


@pytest.fixture
def dlm_daemons(request: pytest.FixtureRequest) -> Iterator[DaemonCluster]:
    """Provide a cluster of real daemons, which supports the faults of ``dlm_cluster`` in real time.

    Each test gets a new :class:`~dlm.testing.clusters.DaemonCluster` with the nodes ``a``, ``b`` and ``c``.
    :class:`dlm.Client` reaches node ``a`` by default. ``pytest.mark.dlm`` applies as for ``dlm_cluster``. A test
    cannot use both fixtures.
    """
    from dlm.testing.clusters import DaemonCluster

    yield from _running(DaemonCluster, request.node)


def _running(kind: type[_C], item: pytest.Item) -> Iterator[_C]:
    if _CLUSTER in item.stash:
        pytest.fail("dlm.Client() can reach only one cluster: use dlm_cluster or dlm_daemons", pytrace=False)
    with kind(**_options(item)) as cluster:
        item.stash[_CLUSTER] = cast("Cluster", cluster)
        yield cluster
        del item.stash[_CLUSTER]


def _options(item: pytest.Item) -> dict[str, Any]:
    """Return the arguments of the test's markers. Those of a function win over those of its class or module."""
    options: dict[str, Any] = {}
    for marker in item.iter_markers("dlm"):
        if marker.args or marker.kwargs.keys() - {"nodes", "config"}:
            text = "pytest.mark.dlm takes only the keywords nodes= and config=; remove all other arguments"
            pytest.fail(text, pytrace=False)
        options = {**marker.kwargs, **options}
    return options


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Add the faults and the logs of the nodes to the report of a test that has failed."""
    report = (yield).get_result()
    if report.failed and _CLUSTER in item.stash:
        report.sections.append(("dlm cluster", item.stash[_CLUSTER].report()))
