"""What a view does to names that nobody waits for, now or later: there is no difference."""

from __future__ import annotations

import pytest

from dlm.protocol.modes import CR, EX, NL, PR
from dlm.table.grants.resource import EffectKind
from dlm.table.messages import Kind, key_of
from dlm.table.names.directory import Placement
from dlm.table.names.past import held_at
from dlm.table.turn_budget import ITEM_COST
from tests.dlm import ordered
from tests.dlm.bus import LEASE, Bus
from tests.dlm.ordered import NODES, apply_all
from tests.dlm.table_pair import A, B, C, Pair, Scene


@pytest.mark.parametrize("seed", range(24))
@pytest.mark.long(except_every=4)
def test_it_makes_no_difference_when_it_is_done(seed: int) -> None:
    pair = Pair(seed)
    for _ in range(200):
        pair.step()
    assert pair.put_off > 20
    for table in pair.later.values():
        apply_all(table)
        assert not table.deferred
    for node in NODES:
        assert pair.later[node].names.keys() == pair.now[node].names.keys()
        assert pair.later[node].failures.encode() == pair.now[node].failures.encode()
        assert pair.later[node].handovers == pair.now[node].handovers
        assert pair.later[node].spaces.names == pair.now[node].spaces.names
        pair.later[node].invariants()


class TestAtOnce:
    def test_who_waits_is_granted_in_the_order_of_names(self) -> None:
        scene = Scene()
        for key in (C, A, B):
            scene.shared(key, (3, EX))
        for node, key in ((1, B), (2, A), (1, A), (2, C)):
            scene.lock(node, key)
        out = scene.die(3)
        granted = [(effect.key[0], effect.fence & 0xFFFF) for effect in out]
        assert granted == [(2, 1), (1, 2), (2, 3)]  # A, B, C
        assert not any(name.resource.locks_per_node.get(3) for name in scene.table.names.values() if name.resource)
        scene.table.invariants()

    def test_an_orphaned_handover_comes_last_and_gets_what_has_waited(self) -> None:
        scene = Scene()
        scene.lock(3, A)  # private to 3
        scene.lock(1, A)
        scene.lock(2, A)
        scene.shared(B, (3, EX))
        scene.lock(1, B)
        assert scene.table.handovers == {A: None}
        out = scene.die(3)
        assert [effect.key[0] for effect in out if effect.what is EffectKind.GRANTED] == [1, 1]
        assert [effect.fence & 0xFFFF for effect in out if effect.what is EffectKind.GRANTED] == [1, 2]
        assert scene.table.names[A].placement is Placement.SHARED
        assert not scene.table.handovers
        scene.table.invariants()

    def test_what_has_waited_for_a_handover_is_dropped_if_its_node_has_restarted_meanwhile(self) -> None:
        scene = Scene()
        scene.lock(3, A)  # private to 3
        scene.lock(2, A)
        scene.lock(1, A)
        scene.die(2)  # a member again, but nobody there knows of the request
        scene.send(3, Kind.PUBLISH, A, scene.table.names[A].epoch, (b"", True, (), (), ()))
        assert scene.table.names[A].resource.locks_per_node == {1: 1}
        scene.table.invariants()

    def test_a_name_of_which_nothing_is_left_is_no_more(self) -> None:
        scene = Scene()
        scene.shared(A, (3, EX), (3, EX))  # the second waits
        scene.shared(B, (3, EX))
        scene.die(3)
        assert A not in scene.table.names
        assert scene.table.find(B) is None
        assert not scene.table.vacant
        scene.table.invariants()


class TestLater:
    def crowd(self, names: int = 1000) -> Scene:
        """Names private to 3, shared with it, or none of its business; somebody waits in one."""
        scene = Scene()
        for number in range(names):
            key = key_of("default", b"n%d" % number)
            if number % 3 == 0:
                scene.lock(3, key)
            elif number % 3 == 1:
                scene.shared(key, (3, CR), (1, CR))
            else:
                scene.shared(key, (1, CR))
        scene.shared(A, (3, EX))
        scene.lock(2, A)
        return scene

    def test_the_event_itself_does_not_look_at_names_in_which_nobody_waits(self) -> None:
        scene = self.crowd()
        looked: list[bytes] = []
        bring = scene.table.bring_up_to_date
        scene.table.bring_up_to_date = lambda key, name: looked.append(key) or bring(key, name)  # type: ignore[method-assign]
        assert [effect.key[0] for effect in scene.die(3)] == [2]
        assert looked == [A]

    def test_a_piece_is_as_large_as_it_may_be(self) -> None:
        scene = self.crowd()
        scene.die(3)
        before = len(scene.table.names)
        changed = []
        while scene.table.deferred:
            homes = sum(3 in name.resource.locks_per_node for name in scene.table.names.values() if name.resource)
            names = len(scene.table.names)
            scene.table.apply_some(20 * ITEM_COST)
            after = sum(3 in name.resource.locks_per_node for name in scene.table.names.values() if name.resource)
            changed.append(homes - after + names - len(scene.table.names))
        assert max(changed) <= 20
        assert sum(changed) == 667
        assert len(scene.table.names) == before - 334
        assert scene.table.names.keys() >= {A}
        scene.table.invariants()

    def test_parking_a_lock_costs_as_much_as_dropping_it(self) -> None:
        scene = Scene()
        for key in (key_of("default", b"n%d" % number) for number in range(100)):
            scene.shared(key, (3, EX))
            scene.send(3, Kind.KEEP, key, 1, scene.h, 0, 10_000, b"1" * 16)
        scene.die(3)
        scene.table.apply_some(20 * ITEM_COST)
        assert sum(3 not in name.resource.locks_per_node for name in scene.table.names.values()) == 20

    def test_names_that_do_not_change_count_too(self) -> None:
        """All members look at them simultaneously, so long turns would add up in each rotation of the token."""
        scene = self.crowd()
        scene.die(3)
        apply_all(scene.table)
        scene.die(3)
        left = scene.table.apply_some(1000 * ITEM_COST)
        assert not scene.table.deferred
        assert left == (1000 - len(scene.table.names)) * ITEM_COST

    def test_whoever_looks_sees_it_done(self) -> None:
        scene = Scene()
        scene.lock(3, A)
        scene.shared(B, (3, EX), (1, NL))
        scene.shared(C, (3, EX))
        scene.die(3)
        assert {A, B, C} <= scene.table.names.keys()
        scene.lock(2, A)
        assert (scene.table.names[A].placement, scene.table.names[A].owner) == (Placement.PRIVATE, 2)
        scene.lock(2, B, PR)
        resource = scene.table.names[B].resource
        assert resource is not None
        assert (resource.locks_per_node, resource.valid) == ({1: 1, 2: 1}, False)  # L7
        scene.lock(2, C)
        assert scene.table.names[C].owner == 2

    def test_what_came_later_stays_when_two_views_are_due(self) -> None:
        scene = Scene()
        scene.shared(A, (3, NL), (2, NL), (1, NL))
        scene.shared(B, (3, NL), (2, NL))
        scene.die(3)
        scene.lock(3, A, NL)  # another life: it is not meant by that
        scene.die(2)
        assert scene.table.find(B) is None
        name = scene.table.find(A)
        assert name is not None
        assert name.resource is not None
        assert sorted(name.resource.locks_per_node) == [1, 3]
        apply_all(scene.table)
        assert len(scene.table.names) == 1
        scene.table.invariants()

    def test_a_due_that_begins_during_the_walk_is_not_forgotten(self) -> None:
        scene = self.crowd(100)
        scene.die(3)
        scene.table.apply_some(50)
        scene.die(1)
        apply_all(scene.table)
        assert [
            key for key, name in scene.table.names.items() if name.resource and 1 in name.resource.locks_per_node
        ] == []
        scene.table.invariants()

    def test_one_who_has_said_goodbye_is_not_looked_for_again(self) -> None:
        scene = Scene()
        scene.lock(3, A)
        scene.send(3, Kind.GOODBYE)
        apply_all(scene.table)
        assert A not in scene.table.names
        event = scene.order.view([3])
        ordered.apply(scene.table, event, frozenset({1, 2}))
        assert not scene.table.deferred
        assert scene.table.members[3].incarnation == 2


class TestPast:
    def test_events_have_the_position_of_the_view(self) -> None:
        scene = Scene()
        scene.lock(3, A)
        scene.shared(B, (3, EX))
        held = scene.table.applied
        scene.die(3)
        gone = scene.table.applied
        for _ in range(5):
            scene.lock(1, C, NL)
        apply_all(scene.table)
        for key, form in ((A, "private"), (B, "shared")):
            assert held_at(scene.table, key, held).placement == form
            assert held_at(scene.table, key, gone).placement == "free"
        assert [holder[0] for holder in held_at(scene.table, B, held).holders or ()] == [3]
        words = [event.row[2] for event in scene.table.history.events(B)]
        assert words[-2:] == ["lost", "free"]

    def test_what_has_been_dropped_is_not_known(self) -> None:
        scene = Scene()
        for key in (A, B, C):
            scene.shared(key, (3, EX))
        held = scene.table.applied
        scene.die(3)
        gone = scene.table.applied
        scene.table.history.resize(100)
        scene.table.history.late = type(scene.table.history.late)(maxlen=3)
        apply_all(scene.table)
        assert scene.table.history.since == gone > held
        with pytest.raises(ValueError, match="history covers"):
            held_at(scene.table, A, held)

    def test_the_checksum_does_not_depend_on_when_it_is_done(self) -> None:
        values = set()
        for order in ((A, B), (B, A), ()):
            scene = Scene()
            scene.lock(3, A)
            scene.shared(B, (3, EX), (1, NL))
            scene.die(3)
            for key in order:
                scene.table.find(key)
            scene.lock(1, C)
            values.add(scene.table.history.rolling.value)
        assert len(values) == 1


def test_status_counts_names_by_their_form() -> None:
    bus = Bus()
    bus.lock(1, b"p")
    bus.lock(1, b"s")
    bus.run()
    bus.lock(2, b"s")
    bus.run()
    status = bus[3].service.status()
    assert (status["names"], status["private"], status["shared"], status["handover"]) == (2, 1, 1, 0)
    bus.kill(1)
    bus.view([2, 3])
    bus.advance(2 * LEASE)
    status = bus[3].service.status()
    assert (status["names"], status["private"], status["shared"], status["handover"]) == (1, 0, 1, 0)


def test_a_crowd_is_purged_in_pieces_while_others_go_on(monkeypatch: pytest.MonkeyPatch) -> None:
    """A thousand names of a dead node: what is asked of them meanwhile is answered as if they were free already."""
    monkeypatch.setattr("dlm.table.turn_budget.TURN_BUDGET", 10 * ITEM_COST)
    bus = Bus()
    for number in range(300):
        bus.lock(3, b"n%d" % number)
    bus.run()
    bus.kill(3)
    bus.view([1, 2])
    service = bus[1].service
    assert service.table.deferred
    assert service.next_deadline() == bus.now
    asked = [bus.lock(1 + number % 2, b"n%d" % (299 - number))[0] for number in range(10)]
    bus.sequence()
    bus.deliver()
    assert service.table.deferred
    bus.check()
    bus.advance(2 * LEASE)
    assert all(bus.granted(rid) for rid in asked)
    assert not service.table.deferred
    assert len(service.table.names) == 10
    bus.check_at_rest()
