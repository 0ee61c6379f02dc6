"""The work of a node for sessions that come, lock and end together grows with their number."""

from __future__ import annotations

import sys

import pytest

from dlm.protocol.modes import EX
from tests.live.cores import Cores
from vsync.service import Credentials


def lines_for_each(count):
    cores, lines = Cores(2), 0
    one, sessions = cores[1], range(100, 100 + count)

    def trace(*_):
        nonlocal lines
        lines += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        for session in sessions:
            one.open_session(session, Credentials(session, 1000, 1000), cores.now)
            one.request(session, 1, "dlm", "lock", {"h": 1, "name": b"%d" % session, "mode": EX}, cores.now)
            one.request(session, 2, "group", "join", {"group": str(session)}, cores.now)
        cores.run(500_000)
        assert one.by_name["dlm"].status()["names"] == count
        for session in sessions:
            one.close_session(session, cores.now)
        cores.run(500_000)
    finally:
        sys.settrace(before)
    return lines / count


@pytest.mark.long
def test_each_of_2000_sessions_costs_about_as_much_as_each_of_50_or_500():
    few, more, most = map(lines_for_each, (50, 500, 2000))
    assert most < 1.25 * min(few, more)
