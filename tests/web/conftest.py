import pytest

from tests.timers import LiveCluster
from tests.web.browser import chromium
from tests.web.scene import ODD, Programs, web


@pytest.fixture(scope="module")
def cluster():
    """A chain of waits, a wait with odd names, and one in a closed lockspace. Node c has no locks."""
    with LiveCluster() as cluster, Programs() as programs:
        a, b = cluster["a"].url, cluster["b"].url
        locks = programs.start(a, "backup", ["orders", *(f"row/{n:02}" for n in range(30)), b"\xff"])
        programs.start(b, "migrate", ["schema"], "orders")
        programs.start(a, "api", wants="schema")
        for name, space, permissions in ((ODD, ODD, 0o666), ("salaries", "closed", 0o600)):
            locks.create_space(space, permissions=permissions)
            programs.start(b, f"{name} 1", [name], space=space)
            programs.start(a, f"{name} 2", wants=name, space=space)
        yield cluster


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture(scope="module")
def address(cluster):
    with web(cluster["a"].url) as address:
        yield address
