"""The simulator's model of the last release agrees with that release's wheel."""

import json
import subprocess
import sys

import pytest

from tests.lab.ring.simulator.former_release import FormerCore
from tests.released.cluster import LIMIT_S
from vsync.wire.versions import CLAIMS_ASIDE

#: Prints what a node in the wheel's own simulator says about itself.
#: Its arguments: the quorum policy, the keep time, and whether it has locks.
INTRODUCE = """
import json, sys
from dataclasses import replace
from dlm.node.service import DlmService
from vsync.core.core import Core
from vsync.testing import SimCluster, quiet
from vsync.timing import Timing

policy, keep, has_locks = json.loads(sys.argv[1])

def core(config, incarnation, services, *more):
    config = replace(config, quorum=replace(config.quorum, policy=policy, unsafe=policy == "none"))
    return Core(config, incarnation, [DlmService(config)] if has_locks else [], *more)

with SimCluster(options=quiet(1, 1, replace(Timing(), keep=keep)), core_factory=core) as cluster:
    cluster.advance(2)
    node = cluster[1].core
    print(json.dumps([node.engine.info.wire_min, node.engine.info.wire_max, *node.view.entries[1].announcements]))
"""
#: That release sends these keys, but reads none of them.
UNREAD = {0xC01, 0xD01, 0x1401, 0x102, 0x302, 0x403, 0x503, 0x703}


@pytest.mark.parametrize(
    "configuration",
    [("majority", 10_000_000, True), ("majority", 0, False), ("manual", 0, True), ("none", 0, False)],
    ids=lambda configuration: "-".join(map(str, configuration)),
)
def test_every_configuration_has_the_versions_and_the_key_that_admit_a_node(old, configuration):
    command = [sys.executable, "-P", "-c", INTRODUCE, json.dumps(configuration)]
    done = subprocess.run(command, env=old.env, capture_output=True, text=True, timeout=LIMIT_S)
    assert done.returncode == 0, done.stderr
    wire_min, wire_max, *keys = json.loads(done.stdout)
    assert (wire_min, wire_max) == (FormerCore.wire_min, FormerCore.wire_max)
    assert CLAIMS_ASIDE in keys
    assert {key for key in keys if key > 0xFF} - UNREAD <= FormerCore.commit_keys
