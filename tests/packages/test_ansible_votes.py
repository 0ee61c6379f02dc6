"""Which hosts vote in a cluster that the playbook founds, by the rules of autopilot on a real node list."""

from itertools import combinations

import pytest

from tests.packages.support import PLAYBOOK
from tests.vsync.cluster.management.autopilot.cluster import Cluster

HOSTS = range(1, 6)


def voters_of_playbook(**variables):
    """Return the value that the playbook passes to ``vsync up``."""
    reason = "Ansible is not installed: pip install -e '.[packages]'"
    jinja2, yaml = (pytest.importorskip(name, reason=reason) for name in ("jinja2", "yaml"))
    words = yaml.safe_load(PLAYBOOK.read_text())[0]["vars"]["vsync_up"]
    (template,) = [word.removeprefix("--voters=") for word in words if word.startswith("--voters=")]
    return int(jinja2.Template(template).render(variables))


def survives_loss(zone, voters):
    cluster = Cluster(len(HOSTS), voters=voters)
    cluster.settle()
    cluster.lose(*zone)
    return cluster.has_quorum


@pytest.mark.parametrize(
    ("variables", "fatal_zones"),
    [({}, []), ({"vsync_voters": 3}, [(1, 2), (1, 3), (2, 3)])],
    ids=["the default", "three voters"],
)
def test_five_hosts_survive_the_loss_of_any_zone_of_two_unless_the_voters_are_limited(variables, fatal_zones):
    voters = voters_of_playbook(**variables)
    assert [zone for zone in combinations(HOSTS, 2) if not survives_loss(zone, voters)] == fatal_zones
