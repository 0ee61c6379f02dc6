"""What former releases promised, kept by every later one: stored data opens, programs run, clusters are upgraded.

Each release has a folder here, named by its commit; every test runs once for each. It holds::

    *.whl                       the release itself, by ``pip wheel --no-deps .``
    cluster.toml, cluster.key   three nodes a, b and c, with relative paths
    a.state, b.state, c.state   their state directories after ``vsync nodes set c --votes 2``
    a.state/flight              a flight recording, by ``vsync record dump``
    locks.record                ``dlm record`` at a, while locks came and went at a and b
    locks.events, locks.table   what ``dlm replay`` and ``dlm replay --state`` print of it
    facts.json                  what the release reads in the state directories, by ``tests/released/facts.py``
    surface.json                what programs and scripts can name, by ``tests/released/surface.py``
    every-key.toml              a configuration with every key that the release knows
    examples/                   of README.md and docs/*.md the code blocks with Python or commands
    tests/                      tests of the release that use public names, as they were, and what they need

A further release is added by making such a folder with its own programs. What is in one is never changed: users
have it on their disks.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.released.cluster import NAMES, Cluster, Package

collect_ignore_glob = ["*/tests"]  # ``test_programs.py`` runs them, apart from the tests of today
RELEASES = sorted(path.parent for path in Path(__file__).parent.glob("*/cluster.toml"))


@pytest.fixture(scope="session", params=RELEASES, ids=lambda path: path.name)
def release(request: pytest.FixtureRequest) -> Path:
    """The folder of a release."""
    return request.param


@pytest.fixture(scope="session")
def today() -> Package:
    """The package that is tested."""
    return Package(Path(sys.executable).parent)


@pytest.fixture(scope="session")
def old(release: Path, tmp_path_factory: pytest.TempPathFactory) -> Package:
    """The release, installed in a folder of its own."""
    folder = tmp_path_factory.mktemp(release.name)
    (wheel,) = release.glob("*.whl")
    pip = [sys.executable, "-m", "pip", "install", "-q", "--disable-pip-version-check", "--no-index", "--no-deps"]
    subprocess.run([*pip, "--target", folder, wheel], check=True, timeout=100)
    return Package(folder / "bin", folder)


@pytest.fixture
def fresh(release: Path) -> Iterator[Cluster]:
    """The cluster of the release before its first start."""
    with Cluster(release, states=False) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def mixed(release: Path, old: Package, today: Package) -> Iterator[Cluster]:
    """A running cluster whose node a is of the release."""
    with Cluster(release, states=False) as cluster:
        for node in NAMES:
            cluster.start(node, old if node == "a" else today)
        cluster.together()
        yield cluster
        cluster.together()
        for log in cluster.folder.glob("*.log"):
            assert not any(word in log.read_text() for word in ("Traceback", "diverged", "garbage", "damaged"))
