"""Each user has a share of the locks of a node."""

from __future__ import annotations

import pytest

from dlm.node.locks.lock_shares import LockShares
from dlm.protocol.modes import EX
from tests.dlm.bus import Bus
from tests.dlm.sharing_users import ANN, ANN_TOO, BOB, ROOT, taken
from vsync.service import Credentials
from vsync.types import limits


@pytest.fixture
def bus(monkeypatch):
    monkeypatch.setattr(limits, "LOCKS", limits.Limit("locks", 3, 5))
    bus = Bus()
    bus.settle()
    for session, uid in ((ANN, 1001), (ANN_TOO, 1001), (BOB, 1002), (ROOT, 0)):
        bus[1].service.open(session, Credentials(session, uid, uid), bus.now)
    return bus


def test_a_user_has_a_share_all_have_a_sum_and_operators_have_no_limit(bus):
    assert [taken(bus, ANN, "ab"), taken(bus, ANN_TOO, "cd")] == [2, 1]
    assert [taken(bus, BOB, "efg"), taken(bus, ROOT, "hijk")] == [2, 4]
    bus.call(1, "unlock", ANN, h=bus[1].service.sessions[ANN].handles.numbers()[0])
    bus.run()
    assert taken(bus, ANN_TOO, "lm") == 1


def test_each_name_of_a_multilock_counts(bus):
    rid = bus.call(1, "lock_all", ANN, h=1, locks=[[bytes([name]), EX] for name in b"abcd"])
    assert bus.result(rid) == "too_many"


def test_persistent_locks_count_after_their_session_and_can_be_adopted(bus):
    assert taken(bus, ANN, "abc", persistent=True) == 3
    bus.close(1, ANN)
    bus.run()
    assert taken(bus, ANN_TOO, "d") == 0
    assert taken(bus, ANN_TOO, "a", orphan=True) == 1
    bus.call(1, "purge", ANN_TOO)
    bus.run()
    assert taken(bus, ANN_TOO, "def") == 2


def test_nothing_is_counted_below_one_share(bus, monkeypatch):
    monkeypatch.delattr(LockShares, "take")
    assert taken(bus, ANN, "abc") == 3
