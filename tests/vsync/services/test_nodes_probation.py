"""Who may end a probation, and how the node must be named."""

import pytest

from vsync.core.core import Core, Reply
from vsync.service import Credentials
from vsync.types.views import ClusterConfig, Peer


@pytest.mark.parametrize(
    ("uid", "node", "code"),
    [
        (1000, "a", "denied"),
        *((0, node, "no_quorum") for node in ("a", 1, "1")),
        *((0, node, "invalid") for node in ("b", 2, None, True, 1.0, [1], {})),
    ],
)
def test_a_request_before_the_first_view_is_refused(uid, node, code):
    core = Core(ClusterConfig("c", 1, (Peer(1, "a", ("h:1",)), Peer(3, "c", ("h:3",)))), 1, [], None, owner=500)
    core.start(0)
    core.open_session(1, Credentials(4711, uid, uid, "vsync"), 0)
    core.request(1, 1, "nodes", "end_probation", {"node": node}, 0)
    assert [each.data["code"] for each in core.take_outputs() if isinstance(each, Reply)] == [code]
