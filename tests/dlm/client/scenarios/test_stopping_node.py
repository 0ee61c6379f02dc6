"""The orderly stop of a node in this process, whose holders take their time."""

from __future__ import annotations

from contextlib import closing

import pytest

import dlm
from tests.dlm.client.embedded import single_node


@pytest.mark.long
@pytest.mark.timing
def test_a_stop_ends_with_the_goodbye_although_it_waits_for_a_whole_lease(monkeypatch):
    """Without the goodbye the node counts as failed, and may be fenced."""
    monkeypatch.setattr("vsync.runtime.thread.LEAVE_S", 0.2)
    with single_node() as node, closing(dlm.connect(node)) as locks:
        locker = node._running._core.by_name["dlm"]
        locks._connection.confirms_breaks = False
        held = locks.acquire("x", timeout=30)
        node.stop()
        assert not held.valid
        assert locker.table.members[1].said_goodbye
