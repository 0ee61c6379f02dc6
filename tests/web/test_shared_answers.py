"""How often viewers make the daemon answer, without a daemon."""

from __future__ import annotations

from collections import Counter

from dlm.monitoring.one_lock import LockAddress
from dlm.monitoring.page import Query
from vsync.monitoring.web.server import SEARCH_US, SharedAnswers


class CountingMonitor:
    def __init__(self):
        self.now, self.calls = 0, Counter()

    def snapshot(self):
        self.calls["snapshot"] += 1
        return {"taken_us": self.now}

    def answer(self, question):
        self.calls["find" if isinstance(question, Query) else "lock"] += 1
        return {"text": question[0]}


def calls_in_the_second_minute(viewers, question=Query):
    """Each viewer has a question of its own."""
    monitor = CountingMonitor()
    answers = SharedAnswers(monitor, lambda: monitor.now)
    for second in range(120):
        if second == 60:
            monitor.calls.clear()
        for viewer in range(viewers):
            monitor.now += 1_000_000 // viewers
            assert answers.state()["age_ms"] < 1000
            page = answers.names(question(str(viewer)))
            assert second < 60 or (page["text"] == str(viewer) and page["age_ms"] <= 2000 * viewers)
    return monitor.calls


def test_many_viewers_cost_the_daemon_no_more_than_one():
    assert calls_in_the_second_minute(20) == calls_in_the_second_minute(1) == {"snapshot": 60, "find": 30}


def test_many_views_of_locks_cost_no_more_than_one():
    calls = [calls_in_the_second_minute(viewers, lambda space: LockAddress(space, b"x")) for viewers in (1, 20)]
    assert calls == [{"snapshot": 60, "lock": 30}] * 2


def test_new_searches_keep_their_distance():
    monitor = CountingMonitor()
    answers = SharedAnswers(monitor, lambda: monitor.now)
    for number in range(100):
        monitor.now += SEARCH_US // 10
        answers.names(Query(str(number)))
    assert monitor.calls == {"find": 10}
