"""Persistent locks whose processes have gone."""

from __future__ import annotations

from dlm.protocol.modes import EX, NL
from dlm.table.messages import key_of
from tests.dlm.bus import Bus
from tests.dlm.space_requests import done
from vsync.service import Credentials

ROOT = 0


def left(bus: Bus, uid: int, name: bytes, *, pid: int = 50, space: str = "default", shared: bool = False) -> None:
    """A process of this user has ended at node 1, and its persistent lock has stayed."""
    session = 5000 + len(bus.requests)
    bus[1].service.open(session, Credentials(pid, uid, uid, "gone"), bus.now)
    assert done(bus, 1, "space_open", session=session, space=space)["name"] == space
    rid = bus.call(1, "lock", session, h=1, name=name, mode=EX, persistent=True, space=space)
    bus.run()
    assert bus.result(rid)["mode"] == EX
    if shared:
        other, _ = bus.lock(2, name, NL)
        bus.run()
        assert bus.granted(other)
    bus.close(1, session)
    bus.run()


def names(bus: Bus) -> list[bytes]:
    """What is left at node 1."""
    return sorted(orphan.key for orphan in bus[1].service.sessions.orphans.values())


def orphans_in_table(bus: Bus, name: bytes) -> int:
    """How many orphans the table of node 1 has on a name; those of others must be the same as far as they know."""
    found = bus[1].table.find(key_of("default", name))
    return 0 if found is None else sum(lock.orphan for lock in found.resource.locks.values())
