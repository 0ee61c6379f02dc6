"""Nothing uses a name that the table has removed, or is about to remove."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import dlm
from dlm.protocol.modes import EX, PR
from dlm.table.snapshot import StateCopy
from dlm.table.table import Table
from tests.dlm.bus import Bus
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.mutation import fails_with, named


def ask(bus, rid):
    """Return the reply to a request. Messages are delivered, but no node gets spare time."""
    for _ in range(10):
        bus.sequence()
        bus.deliver()
        bus.settle()
    return bus.result(rid)


@fails_with(named(MUTANTS, "a private name is used without its deferred changes"))
@pytest.mark.parametrize("how", [{}, {"cache": "private"}, {"valblk": True}, "together"], ids=str)
@pytest.mark.parametrize("force", [0, 2])
def test_a_lock_in_a_lockspace_that_was_made_again_excludes_others(monkeypatch, force, how):
    bus = Bus()
    ask(bus, bus.call(1, "space_create", space="jobs"))
    rid, h = bus.lock(1, b"x", space="jobs")
    ask(bus, rid)
    ask(bus, bus.call(1, "unlock", h=h))
    with monkeypatch.context() as late:
        late.setattr("dlm.table.state.TableState.apply_some", lambda *_: 0)  # as with very many names
        assert ask(bus, bus.call(1, "space_release", space="jobs", force=force)) == {}
        for node in (1, 2):
            ask(bus, bus.call(node, "space_create", space="jobs"))
        together = how == "together"
        rid, _ = bus.lock_all(1, b"x", space="jobs") if together else bus.lock(1, b"x", space="jobs", **how)
        ask(bus, rid)
        assert bus.granted(rid)
    second, _ = bus.lock(2, b"x", space="jobs", noqueue=True)
    bus.run()
    assert bus.result(second) == "again"


def test_only_the_table_reads_its_entries_without_deferred_changes():
    root = Path(dlm.__file__).parent
    files = [*root.glob("node/**/*.py"), *root.glob("table/copies/*.py")]
    raw = re.compile(r"(?<!len\()(?<!len\(self\.)(?<!len\(node\.)(?<! in self\._replica\.)(?<!dlm\.)table\.names\b")
    assert [file.name for file in files if raw.search(file.read_text())] == []


@fails_with(named(MUTANTS, "a refused multi-lock reviews a name that has gone"), raises=KeyError)
def test_a_refused_multilock_may_name_the_eldest_vacant_name(monkeypatch):
    monkeypatch.setattr("dlm.table.constants.VACANT_KEPT", 1)
    bus = Bus()
    ask(bus, bus.lock(1, b"z", PR)[0])
    rid, h = bus.lock_all(2, b"m", (b"z", PR))
    ask(bus, rid)
    ask(bus, bus.unlock_all(2, h, 2))
    rid, _ = bus.lock_all(2, b"a", b"m", (b"z", EX), noqueue=True)
    bus.run()
    assert bus.result(rid) == "again"
    bus.check_at_rest()


def test_a_recorder_may_leave_after_the_table_of_its_digest_is_freed():
    table = Table(1)
    copy = StateCopy(table)
    list(copy.pieces())
    sum(table.dismantle())
    copy.drop()
    assert not vars(table)
