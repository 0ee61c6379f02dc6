import pytest

from tests.web.scene import ODD, Programs
from vsync.testing.local_cluster import LocalCluster

CALM = {"token_ms": 3000, "lease_ms": 5000}  #: the start of a browser on a busy machine must cost no lock


@pytest.fixture(scope="module")
def cluster():
    """A chain of waits, a wait with odd names, and one in a closed lockspace. Node c has no locks."""
    with LocalCluster(timing=CALM) as cluster, Programs() as programs:
        a, b = cluster["a"].url, cluster["b"].url
        locks = programs.start(a, "backup", ["orders", *(f"row/{n:02}" for n in range(30)), b"\xff"])
        programs.start(b, "migrate", ["schema"], "orders")
        programs.start(a, "api", wants="schema")
        for name, space, permissions in ((ODD, ODD, 0o666), ("salaries", "closed", 0o600)):
            locks.create_space(space, permissions=permissions)
            programs.start(b, f"{name} 1", [name], space=space)
            programs.start(a, f"{name} 2", wants=name, space=space)
        yield cluster
