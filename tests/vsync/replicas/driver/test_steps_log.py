"""Which interruptions of a replica are logged."""

import logging
from collections import deque
from types import SimpleNamespace

from vsync.replicas.driver.steps import QUIET_S, ReplicaLog


def test_a_brief_interruption_is_quiet_and_a_lasting_one_is_logged_once(caplog):
    caplog.set_level(logging.INFO, "vsync")
    link = SimpleNamespace(notices=deque([(logging.ERROR, "a notice")]))
    member = SimpleNamespace(link=link, waits_for=lambda: "no quorum")
    log = ReplicaLog("d", member, logging.getLogger("vsync").log)
    for step, current in enumerate([0, 0, 0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1, 1]):
        member.current = bool(current)
        log.update(step * QUIET_S / 2)
    assert [record.message for record in caplog.records if record.name == "vsync"] == [
        "a notice",
        "the replica of 'd' is not current: no quorum",
        "the replica of 'd' is current again",
    ]
