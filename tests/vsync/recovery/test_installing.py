"""How a recovery waits for a member that stores its own copy."""

from types import SimpleNamespace

import pytest

from vsync.errors import VsyncError
from vsync.recovery import installing
from vsync.recovery.plan import Wishes, make_plan
from vsync.recovery.sources import DISKS, MEMBER, Found, Source, StateCopy
from vsync.services.states.catalog import Catalog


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
