"""Periodic jobs with real nodes of the last release, which do not know the message PIN."""

import pytest

import dlm
from tests.released.cluster import LAST, LIMIT_S, for_releases

pytestmark = [pytest.mark.live, pytest.mark.long]


@for_releases(LAST)
def test_a_new_job_needs_upgraded_members_and_an_old_member_preserves_its_record(release, fresh, old, today):
    def runs(node, name, now):
        with dlm.connect(fresh.url(node)) as locks:
            return locks.once_per(name, 60, id, timeout=LIMIT_S, clock=lambda: now)

    for node in "abc":
        fresh.start(node, today)
    fresh.together()
    assert runs("a", "first", 0)
    fresh.leave("c")
    fresh.start("c", old)
    fresh.together()
    for node in "ac":
        with pytest.raises(dlm.NotSupported, match="upgrade all nodes first"):
            runs(node, "second", 0)
    assert [runs("c", "first", 0), runs("b", "first", 60), runs("c", "first", 60)] == [False, True, False]
    for node in "ac":
        assert "ran 1970-01-01T00:01" in old.run("dlm", "show", "first", "--url", fresh.url(node)).stdout
