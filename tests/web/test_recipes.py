"""The live page and ``vsync top`` speak of permits and leaders."""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.dlm.workers import Worker
from tests.timers import LiveCluster
from tests.waiting import until
from tests.web.browser import MISSING, chromium
from tests.web.farm import in_background, start_farm
from tests.web.scene import VSYNC, Programs, web

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture(scope="module")
def url():
    with LiveCluster(1) as cluster, Programs() as programs:
        url = cluster["a"].url
        render, chief = programs.start(url, "render"), programs.start(url, "chief")
        held = [render.semaphore("licences", 2).acquire() for _ in range(2)], chief.election("cron").campaign()
        in_background(programs.start(url, "first").semaphore("licences", 2).acquire)
        until(lambda: render.contenders("licences/permits"))
        second = programs.start(url, "second")
        in_background(lambda: (second.acquire("report"), second.semaphore("licences", 2).acquire()))
        in_background(programs.start(url, "standby").election("cron").campaign)
        until(lambda: len(render.contenders("licences/permits")) == 2 and render.contenders("cron/leader"))
        programs.start(url, "mailer", wants="report")
        yield url
        assert held[1].valid


@pytest.mark.timing  # the command fails if the daemon is paused
def test_top_names_the_real_holders(url):
    lines = subprocess.run(
        [*VSYNC, "top", "-u", url], capture_output=True, text=True, check=True
    ).stdout.splitlines()
    waits = [re.findall(r"[a-z]{2,}", line.partition("default")[2]) for line in lines if " default " in line]
    assert sorted(waits) == [
        ["licences", "permit", "first", "render"],
        ["licences", "permit", "second", "render"],
        ["report", "mailer", "second"],
    ]
    assert any("Waiting 3   On standby 1" in line for line in lines)


@pytest.mark.skipif(bool(MISSING), reason=f"needs {MISSING}")
def test_the_page_names_the_real_holders(url):
    with web(url) as address, chromium() as browser:
        browser.open(address)
        assert "/permits" not in browser.wait("#waits", "licences") + browser.wait("#names", "semaphore", True)
        browser.click("#waits a", "licences")
        assert "first" not in browser.wait("#holders", "render")
        assert "2 of 2 permits in use" in browser.wait("#summary")
        assert "second" in browser.wait("#waiters", "first")
        browser.call("/url", url=f"{address}/lock/default/cron/leader")
        browser.wait("#summary", "1 standby candidate")
        browser.call("/url", url=f"{address}/lock/default/report")
        assert "first" not in browser.wait("#reasons", "render")
        assert browser.errors() == []


@pytest.mark.skipif(bool(MISSING), reason=f"needs {MISSING}")
def test_the_page_knows_registries_and_shards():
    with ThreadPoolExecutor() as pool, LiveCluster(1) as cluster, Programs() as programs:
        locks = programs.start(cluster["a"].url, "shop")
        Worker(pool, locks, "orders", 2).until_it_has(2)
        with locks.registry("servers").register(), web(cluster["a"].url) as address, chromium() as browser:
            browser.open(address)
            assert "shard 1" in browser.wait("#names tr", "2 of 2 shards in use", scroll=True)
            browser.click("#names a", "servers")
            browser.wait("#summary", "1 registration")
            browser.call("/url", url=f"{address}/lock/default/orders/shards/permits")
            browser.wait("#holders", "shard 1")
            assert browser.errors() == []


#: The points of arrows that lie inside a box.
HIDDEN_POINTS = """[...document.querySelectorAll('#graph .line')].flatMap((line) =>
  Array.from({ length: 99 }, (_, n) => line.getPointAtLength(line.getTotalLength() * (n + 1) / 100))
    .filter((point) => [...line.closest('svg').querySelectorAll('rect')].some((box) => box.isPointInFill(point)))
).length"""


@pytest.mark.skipif(bool(MISSING), reason=f"needs {MISSING}")
def test_the_page_of_a_farm_shows_every_victim_and_each_recipe_in_its_terms():
    with LiveCluster(1) as cluster, Programs() as programs, web(cluster["a"].url) as address, chromium() as browser:
        held = start_farm(programs, *[cluster["a"].url] * 3)
        for width in (1360, 1000, 390):
            browser.open(address, width, height=4000)
            browser.wait("#graph", "mailer")
            assert max(box["right"] for box in browser.boxes("#graph rect")) <= browser.boxes("#graph")[0]["right"]
            assert browser.value(HIDDEN_POINTS) == 0
        assert "janitor" not in browser.wait("#waiting", "3 standby candidates")
        assert "4 requests" in browser.wait("#waits tr", "gpus")
        assert "permit 1" in browser.wait("#names tr", "2 of 2 permits in use", scroll=True)
        assert "pinned" not in browser.wait("#names tr", "last success started")
        browser.wait("#names-note", "an entry for each permit")
        browser.click("#names a", "bill")
        assert "not running" in browser.wait("#summary", "last success started")
        browser.call("/url", url=f"{address}/lock/default/gpus/permits")
        browser.wait("#holders", "permit 1")
        browser.wait("#waiters tr", "1\u20134")
        assert (browser.errors(), held[0].valid) == ([], True)
