"""Holders stay safe while a forced release or a view waits behind a long event."""

from __future__ import annotations

from functools import partial

import pytest

from dlm.protocol import idle_page
from dlm.table.lockspaces import Release
from dlm.table.turn_budget import UNLIMITED
from tests.dlm.bus import LEASE, MS
from tests.dlm.queued import Queued


class Overtaken(Queued):
    """Session 2 of node 1 holds a lock for which node 3 waits. It also has an idle lock. It reads no pushes."""

    def __init__(self) -> None:
        super().__init__(60)
        self.ask(3, "space_create")
        _, self.held = self.lock(1, b"held", session=2, space="s")
        _, self.idle = self.lock(1, b"idle", session=2, space="s", cache=True, blocking=True, fences=16)
        self.run()
        self.rival, _ = self.lock(3, b"held", space="s")
        self.advance(LEASE // 2)
        assert idle_page.end_use(self.page(1, 2), self.idle)

    def begin_long_event(self) -> None:
        self[2].service.leaving(self.now)
        while not self[1].service.replica.backlog.busy:
            self[2].service.fire(self.now)
            self.sequence()
            self.deliver()
        self.kill(2)
        self.confirming = False

    def force_release(self, refused: bool) -> None:
        """Put a forced release into the order. The table refuses it if another release is being decided."""
        self.call(3, "space_release", space="s", force=2)
        for node in self.alive() if refused else ():
            spaces = node.table.spaces
            node.service.replica.backlog.then(partial(spaces.close, spaces.get("s"), Release(3, 9, 0, 0, (1,))))
        self.sequence()

    def lost(self) -> list[int]:
        return [data["h"] for session, kind, data in self[1].pushes if (session, kind) == (2, "lost")]


@pytest.mark.parametrize("refused", [False, True])
def test_no_use_of_a_cached_lock_begins_after_a_forced_release(refused: bool) -> None:
    bus = Overtaken()
    bus.begin_long_event()
    bus.force_release(refused)
    assert bus.idle in idle_page.occupants(bus.page(1, 2))
    bus.deliver()
    assert bus[1].service.overtaken
    assert bus.idle not in idle_page.occupants(bus.page(1, 2))
    bus.views([1, 3])
    assert bus.lost() == [bus.held]
    assert not bus[1].table.own_locks(b"s\0idle")


def test_a_refused_forced_release_gives_no_valid_lock_to_another() -> None:
    bus = Overtaken()
    bus.begin_long_event()
    bus.force_release(refused=True)
    bus.deliver()
    bus.views([1, 3])
    for _ in range(2 * LEASE // (50 * MS)):
        assert not (bus.granted(bus.rival) and bus.now < bus[1].service.lease(2)[1])
        bus.advance(50 * MS)
    assert bus.granted(bus.rival)
    bus.check_at_rest()


def test_a_refused_forced_release_with_a_short_view_takes_no_lock() -> None:
    bus = Overtaken()
    bus[1].service.replica.backlog.portion = UNLIMITED
    bus.force_release(refused=True)
    bus.deliver(3)
    bus.views([1, 2, 3])
    bus.advance(2 * LEASE)
    assert not {"lost", "space_lost"} & {kind for _, kind, _ in bus[1].pushes}
    assert not any(map(bus.result, [bus.rival, *bus.waiting]))


def test_clients_do_not_hear_resumed_without_quorum() -> None:
    bus = Overtaken()
    bus.kill(2)
    bus.view([1, 3])
    bus.views([1], [3])
    assert (2, "suspended", {}) in bus[1].pushes
    assert (2, "resumed", {}) not in bus[1].pushes
    bus.views([1, 3])
    assert bus[1].pushes.count((2, "resumed", {})) == 1
