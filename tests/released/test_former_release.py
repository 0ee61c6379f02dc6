"""The simulator's model of the last release agrees with that release's wheel."""

import json
import subprocess
import sys

import pytest

from tests.lab.ring.simulator.former_release import FormerCore
from tests.released.cluster import LAST, LIMIT_S, version_of
from vsync.wire.versions import RELEASE_ASIDE

#: Prints what a node of the wheel says about itself.
#: Its arguments: the quorum policy, the keep time, and whether it has locks.
INTRODUCE = """
import json, sys
from dataclasses import replace
from dlm.node.service import DlmService
from vsync.core.core import Core
from vsync.types.timing import Timing
from vsync.types.views import ClusterConfig, Peer

policy, keep, has_locks = json.loads(sys.argv[1])
config = ClusterConfig("test", 1, (Peer(1, "a", ("127.0.0.1:1",)),), replace(Timing(), keep=keep))
config = replace(config, quorum=replace(config.quorum, policy=policy, unsafe=policy == "none"))
node = Core(config, 1, [DlmService(config)] if has_locks else [], None)
node.start(1)
announced = [(key, value.hex()) for service in node.services for key, value in service.asides(()).items()]
print(json.dumps([node.engine.info.wire_min, node.engine.info.wire_max, announced]))
"""
#: That release sends these keys too, but the current code has no use for them.
UNREAD = {0x801, 0x202, 0x402}


@pytest.mark.parametrize(
    "configuration",
    [("majority", 10_000_000, True), ("majority", 0, False), ("manual", 0, True), ("none", 0, False)],
    ids=lambda configuration: "-".join(map(str, configuration)),
)
def test_every_configuration_has_the_versions_and_the_key_that_admit_a_node(old, configuration):
    command = [sys.executable, "-P", "-c", INTRODUCE, json.dumps(configuration)]
    done = subprocess.run(command, env=old.env, capture_output=True, text=True, timeout=LIMIT_S)
    assert done.returncode == 0, done.stderr
    wire_min, wire_max, announced = json.loads(done.stdout)
    keys = dict(announced)
    assert (wire_min, wire_max) == (FormerCore.wire_min, FormerCore.wire_max)
    assert (FormerCore.version, FormerCore.release.hex()) == (version_of(LAST), keys[RELEASE_ASIDE])
    assert {key for key in keys if key > 0xFF} - UNREAD <= FormerCore.commit_keys
