"""Each user has a share of the send queue."""

from __future__ import annotations

import pytest

from tests.live.cores import Cores
from vsync import limits
from vsync.service import Credentials


@pytest.mark.parametrize(("size", "most"), [(1, limits.MESSAGES), (limits.MESSAGE_BYTES // 8, 8)])
def test_a_session_beyond_its_users_share_is_held_until_the_messages_have_left(size, most):
    cores = Cores(2)
    one = cores[1]
    for session in (7, 8):
        one.open_session(session, Credentials(1, 1000 + session, 1), cores.now)
        assert cores.call(1, "group", "join", session, group="g") == {}

    def send(session):
        one.request(session, 0, "group", "send", {"group": "g", "data": bytes(size)}, cores.now)

    for _ in range(2):  # the second time the share is whole again
        while len(one.engine.queue) <= most:  # nothing is carried out meanwhile
            assert not one.under_way.held
            send(7)
        send(8)
        assert list(one.under_way.held) == [7]
        assert one.release_sessions() == []
        cores.run(1_000_000)
        assert one.release_sessions() == [7]
