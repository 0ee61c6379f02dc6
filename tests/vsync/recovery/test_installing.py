"""How a recovery waits for a member that stores its own copy."""

import contextlib
from types import SimpleNamespace

import pytest

from vsync.errors import RequestFailed, VsyncError
from vsync.recovery import installing
from vsync.recovery.plan import Wishes, make_plan
from vsync.recovery.sources import DISKS, MEMBER, Found, Source, StateCopy
from vsync.services.states.catalog import Catalog
from vsync.services.states.messages import REPLACING


def test_a_member_whose_uploads_keep_failing_is_not_asked_forever(monkeypatch):
    """A limit refuses a large state only after many pieces, so each attempt looks like progress."""
    monkeypatch.setattr(installing, "LONGEST_PAUSE_S", 0)
    answers = iter([{"exists": False, "uploading": each} for each in (False, True, True) * 20])
    follower = SimpleNamespace(follow=answers.__next__, group=SimpleNamespace(send=lambda *_, **__: None))
    catalog = Catalog({})
    catalog.begin_view(2, "disks_lost")
    copy = StateCopy("g", (1, 1, 1), 5, member=(1, 1))
    found = Found(Source(DISKS, DISKS), [Source("n:1", MEMBER, states={"s": copy})], catalog=catalog)
    plan = make_plan(found, Wishes(use=["s=n:1"]))
    with pytest.raises(VsyncError, match="n:1 has not stored its copy"):
        installing.StateImport(follower, "s", plan).install(copy, "n:1")


@pytest.mark.parametrize("is_by_member", [True, False])
def test_an_import_by_another_command_is_not_taken_for_the_copy_of_the_chosen_member(monkeypatch, is_by_member):
    monkeypatch.setattr(installing, "LONGEST_PAUSE_S", 0)
    stored = {"exists": True, "generation": (3, 1, 2), "checkpoint": {"id": b"own" if is_by_member else REPLACING}}
    answers = iter([*[{"exists": False, "uploading": False}] * 2, stored])
    group = SimpleNamespace(send=lambda *_, **__: None, leave=lambda: None)
    catalog = Catalog({})
    catalog.begin_view(2, "disks_lost")
    copy = StateCopy("g", (1, 1, 1), 5, member=(1, 1))
    found = Found(Source(DISKS, DISKS), [Source("n:1", MEMBER, states={"s": copy})], catalog=catalog)
    plan = make_plan(found, Wishes(use=["s=n:1"]))
    with contextlib.nullcontext() if is_by_member else pytest.raises(RequestFailed, match="another command"):
        installing.StateImport(SimpleNamespace(follow=answers.__next__, group=group), "s", plan).install(
            copy, "n:1"
        )
    assert not list(answers)


@pytest.mark.parametrize("checkpoint", [b"newest", b"previous"])
def test_a_loss_that_another_command_accepts_is_not_taken_for_the_copy_of_the_chosen_member(
    monkeypatch, checkpoint
):
    """With ``previous``, the newest checkpoint is also discarded meanwhile."""
    monkeypatch.setattr(installing, "LONGEST_PAUSE_S", 0)
    monkeypatch.setattr(Found, "is_lost", lambda found, name: True)
    steps = [((1, 1, 1), b"newest"), ((1, 1, 1), checkpoint), ((3, 1, 2), checkpoint)]
    answers = (
        {"exists": True, "uploading": False, "generation": at, "checkpoint": {"id": key}} for at, key in steps
    )
    group = SimpleNamespace(send=lambda *_, **__: None, leave=lambda: None)
    catalog = Catalog({})
    catalog.begin_view(2, "disks_lost")
    copy = StateCopy("g", (1, 1, 1), 5, member=(1, 1))
    disks = Source(DISKS, DISKS, states={"s": StateCopy("g", (1, 1, 1), 4)})
    found = Found(disks, [Source("n:1", MEMBER, states={"s": copy})], catalog=catalog)
    plan = make_plan(found, Wishes(use=["s=n:1"]))
    follower = SimpleNamespace(follow=answers.__next__, group=group)
    with pytest.raises(RequestFailed, match="without the copy of n:1"):
        installing.StateImport(follower, "s", plan).install(copy, "n:1")
