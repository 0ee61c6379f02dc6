"""A user learns nothing about the locks of a closed lockspace, and no lockspace rules over others."""

from __future__ import annotations

import pytest

from dlm.protocol.modes import EX
from dlm.types.deadlock import cycle_from, cycle_text
from dlm.types.recipe_names import group_of
from dlm.types.why import Why
from tests.dlm.told import done
from tests.dlm.two_nodes import TwoNodes
from tests.live.cores import Cores
from vsync.service import Credentials

ROOT, ANN, BOB, THIRD = 1, 1001, 1002, 1003  #: sessions; the third one is Ann's, too
HIDDEN = "in a lockspace you may not see"


@pytest.fixture
def cores():
    """Ann has the closed lockspace ``vault``. Her second program holds a lock there, and is seen nowhere else."""
    cores = Cores(1)
    for session, uid, program in ((ANN, ANN, "ann"), (BOB, BOB, "bob"), (THIRD, ANN, "secret-program")):
        cores[1].open_session(session, Credentials(session, uid, uid, program), cores.now)
    for session in (ANN, THIRD):
        cores.call(1, "dlm", "space_create", session, space="vault", permissions=0o600)
    assert "fence" in cores.call(1, "dlm", "lock", THIRD, h=1, name=b"secret", mode=EX, space="vault")
    return cores


def ann_holds_the_door_and_waits_in_the_vault(cores):
    cores.call(1, "dlm", "lock", ANN, h=1, name=b"door", mode=EX)
    cores.post(1, "dlm", "lock_all", ANN, h=2, locks=[(b"secret", EX), (b"secret2", EX)], space="vault")


@pytest.mark.parametrize("waited_us", [10_000, 2_000_000], ids=["private", "shared"])
def test_why_ends_at_a_closed_lockspace(cores, waited_us):
    ann_holds_the_door_and_waits_in_the_vault(cores)
    cores.post(1, "dlm", "lock", BOB, h=1, name=b"door", mode=EX)
    cores.run(waited_us)
    answer = cores.call(1, "dlm", "why", BOB, name=b"door")
    assert "secret" not in repr(answer)
    assert "vault" not in repr(answer)
    assert str(Why._from_answer(answer)).splitlines()[2:] == [f"    it waits {HIDDEN}"]
    for session in (ANN, ROOT):
        assert "(secret-program)" in str(Why._from_answer(cores.call(1, "dlm", "why", session, name=b"door")))


@pytest.mark.parametrize("victim", [BOB, ROOT])
def test_a_cycle_shows_only_what_the_refused_user_may_see(cores, victim):
    cores.call(1, "dlm", "lock", victim, h=1, name=b"gate", mode=EX)
    ann_holds_the_door_and_waits_in_the_vault(cores)
    cores.post(1, "dlm", "lock", THIRD, h=2, name=b"gate", mode=EX)
    cores.run(2_000_000)
    refusal = cores.call(1, "dlm", "lock", victim, h=2, name=b"door", mode=EX)
    cycle = cycle_from(refusal["cycle"])
    assert [step.name for step in cycle] == [b"door", b"" if victim == BOB else b"secret", b"gate"]
    assert (HIDDEN in cycle_text(cycle)) == ("vault" not in repr(refusal)) == cycle[1].hidden == (victim == BOB)


def test_a_new_lockspace_does_not_show_the_history_of_a_released_one(cores):
    asked = {"space": "vault", "name": b"secret"}
    position = cores.call(1, "dlm", "history", ANN, **asked)["position"]
    assert cores.call(1, "dlm", "held_at", ANN, position=position, **asked)["holders"]
    cores.call(1, "dlm", "space_release", ANN, space="vault", force=2)
    cores.call(1, "dlm", "space_create", BOB, space="vault")
    assert cores.call(1, "dlm", "history", BOB, **asked)["events"] == []
    assert cores.call(1, "dlm", "held_at", BOB, position=position, **asked)["holders"] == []
    assert "secret-program" in repr(cores.call(1, "dlm", "history", ROOT, **asked))
    cores.call(1, "dlm", "lock", BOB, h=1, mode=EX, **asked)
    assert "bob" in repr(cores.call(1, "dlm", "history", BOB, **asked))


@pytest.mark.parametrize("space", ["vault", "a:b"])
@pytest.mark.parametrize("verb", ["status", "groups"])
def test_the_groups_of_its_recipes_are_not_listed(cores, verb, space):
    cores.call(1, "dlm", "space_create", ANN, space=space)
    cores.call(1, "group", "join", ANN, group=group_of(space, "barrier", b"secret"))
    cores.call(1, "group", "join", ANN, group=group_of("default", "barrier", b"door"))
    for session in (ROOT, ANN, BOB):
        shown = repr(cores.call(1, "node", verb, session))
        assert "door" in shown
        assert ("secret" in shown) == (session != BOB)


@pytest.mark.parametrize("verb", ["ls", "show", "why", "history", "lock"])
def test_a_refusal_does_not_tell_whether_a_name_has_locks(cores, verb):
    held, free = (cores.call(1, "dlm", verb, BOB, space="vault", name=name, h=1) for name in (b"secret", b"free"))
    assert held == free


class TestALockspaceCalledLikeAll:
    """In failures ``*`` stands for all lockspaces."""

    @pytest.fixture
    def bus(self):
        bus = TwoNodes()
        bus[1].service.open(BOB, Credentials(7, BOB, BOB), bus.now)
        return bus

    @pytest.mark.parametrize("verb", ["space_set", "space_release"])
    def test_its_owner_cannot_end_the_wait_for_fencing(self, bus, verb):
        assert done(bus, 1, "space_create", BOB, space="*")["uid"] == BOB
        bus.view([1], primary=True)
        done(bus, 1, verb, BOB, space="*", fencing=False, force=2)
        assert bus[1].table.failures.affects(b"\0anything")

    def test_it_cannot_make_all_lockspaces_wait(self, bus):
        assert done(bus, 1, "space_create", BOB, space="*", recovery=True) == "invalid"


def test_a_refusal_names_the_holder_only_to_those_who_may_see_it(cores):
    for session in (ANN, BOB):
        refusal = cores.call(1, "dlm", "lock", session, h=1, name=b"secret", mode=EX, space="vault", noqueue=True)
        assert ("secret-program" in repr(refusal)) == (session == ANN)
