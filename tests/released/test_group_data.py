"""Members with data in a cluster that still has a node of a release."""

from __future__ import annotations

import pytest

import vsync
from tests.released.cluster import first_release, until

pytestmark = [pytest.mark.live, pytest.mark.long, first_release]


def test_an_older_node_sees_members_with_data_and_their_messages(fresh, old, today):
    fresh.start("a", today)
    until(lambda: fresh.status("a"), "the first node")
    with vsync.connect(fresh.url("a")) as a, a.join("g", data=b"merged") as first:
        fresh.start("b", old)
        fresh.start("c", today)
        fresh.together()
        with vsync.connect(fresh.url("b")) as b, vsync.connect(fresh.url("c")) as c:
            with pytest.raises(vsync.RequestFailed, match="upgrade"):
                b.join("g", data=b"refused")
            with pytest.raises(vsync.RequestFailed, match="upgrade"):
                b.watch("g")
            second, third = b.join("g"), c.join("g", data=b"joined")
            first.send(b"hello")
            known = [b"merged", None, b"joined"]
            for group, data in ((first, known), (second, [None] * 3), (third, known)):
                assert next(event for event in group if isinstance(event, vsync.Message)).data == b"hello"
                assert [member.data for member in group.view.members] == data
