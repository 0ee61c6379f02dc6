"""What the page and ``vsync top`` are told about recipes, by nodes in this process."""

from contextlib import ExitStack, suppress

import pytest

import dlm
from dlm.monitoring.one_lock import LockAddress
from dlm.monitoring.page import Query
from dlm.testing.clusters import MemoryCluster
from tests.waiting import until
from tests.web.farm import start_farm
from tests.web.scene import Programs
from vsync.monitoring.web.monitor import Monitor
from vsync.monitoring.web.top import frame


@pytest.fixture(scope="module")
def url():
    with MemoryCluster(1) as cluster, Programs() as programs:
        held = start_farm(programs, *[cluster.url()] * 3)
        yield cluster.url()
        assert held[0].valid


@pytest.fixture
def monitor(url):
    with ExitStack() as stack:
        monitor = Monitor(url, "test")
        stack.callback(monitor.close)
        until(lambda: (monitor.snapshot()["locks"] or {}).get("waits"))
        yield monitor


def listed(monitor, name):
    (row,) = monitor.answer(Query(name))["names"]
    return row


def viewed(monitor, name):
    return monitor.answer(LockAddress("default", name.encode()))


def test_standbys_are_in_neither_the_graph_nor_the_waits_nor_the_total(monitor):
    locks = monitor.snapshot()["locks"]
    assert (locks["total"], locks["standbys"], locks["graph"]["drawn"]) == (9, 3, 9)
    assert {wait["name"] for wait in locks["waits"]} == {"gpus", "catalogue", "stock/tea", "orders"}
    roots = {box["title"] for box in locks["graph"]["boxes"] if box["column"] == 0}
    assert roots == {"render-1", "render-2"}
    assert listed(monitor, "janitor")["waiters"] == 3


def test_standbys_do_not_displace_shorter_waits(monitor, monkeypatch):
    monkeypatch.setattr("dlm.monitoring.page.MAX_WAITS", 2)
    locks = monitor.snapshot()["locks"]
    assert (sum(wait["requests"] for wait in locks["waits"]), locks["total"], locks["standbys"]) == (2, 9, 3)


def test_identical_waits_share_a_row(monitor):
    state = monitor.snapshot()
    requests = sorted((wait["name"], wait["requests"]) for wait in state["locks"]["waits"])
    assert requests == [("catalogue", 1), ("gpus", 4), ("orders", 1), ("stock/tea", 3)]
    screen = "\n".join(line.plain for line in frame(state, only="w"))
    assert ("permit x4" in screen, "more," in screen, "janitor" in screen) == (True, False, False)


def test_a_semaphore_has_its_size_and_the_numbers_of_its_permits(monitor):
    for row in (listed(monitor, "gpus"), viewed(monitor, "gpus/permits")):
        assert row["permits"] == {"used": 2, "size": 2}
        assert [holder["permit"] for holder in row["holders"]] == [0, 1]


def test_a_resizable_semaphore_has_no_size(monitor, url):
    with dlm.connect(url) as locks, locks.semaphore("seats", 5, resizable=True) as permit:
        row = listed(monitor, "seats")
        assert (row["permits"], row["holders"][0]["permit"]) == ({"used": 1, "size": None}, permit.number)


def test_a_periodic_job_has_its_last_success_and_no_holder(monitor):
    for row in (listed(monitor, "bill"), viewed(monitor, "bill")):
        assert (row["job"]["succeeded"], row["holders"]) == (True, [])
    assert (listed(monitor, "bill")["mode"], listed(monitor, "bill")["held"]) == ("periodic job", None)


@pytest.mark.parametrize("at_most_once", [False, True])
def test_a_job_that_is_running_or_has_failed_shows_no_success(monitor, url, at_most_once):
    name, seen = f"failing-{at_most_once}", []

    def job(held):
        seen.append(viewed(monitor, name))
        raise ZeroDivisionError

    with dlm.connect(url, name="cron") as locks, suppress(ZeroDivisionError):
        locks.once_per(name, 3600, job, at_most_once=at_most_once)
    assert [holder["program"] for holder in seen[0]["holders"]] == ["cron"]
    for row in (*seen, listed(monitor, name)):
        assert (row["job"]["succeeded"], bool(row["job"]["started"])) == (False, at_most_once)
