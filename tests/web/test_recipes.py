"""The live page and ``vsync top`` speak of permits and leaders."""

import re
import subprocess
import threading
from contextlib import suppress

import pytest

import dlm
from tests.timers import LiveCluster
from tests.waiting import until
from tests.web.browser import MISSING, chromium
from tests.web.scene import VSYNC, Programs, web

pytestmark = [pytest.mark.live, pytest.mark.long]


def in_background(call):
    def wait():
        with suppress(dlm.DLMError):
            call()

    threading.Thread(target=wait, daemon=True).start()


@pytest.fixture(scope="module")
def url():
    with LiveCluster(1) as cluster, Programs() as programs:
        url = cluster["a"].url
        render, chief = programs.start(url, "render"), programs.start(url, "chief")
        held = [render.semaphore("licences", 2).acquire() for _ in range(2)], chief.election("cron").campaign()
        in_background(programs.start(url, "first").semaphore("licences", 2).acquire)
        until(lambda: render.contenders("licences/permits/1"))
        second = programs.start(url, "second")
        in_background(lambda: (second.acquire("report"), second.semaphore("licences", 2).acquire()))
        in_background(programs.start(url, "standby").election("cron").campaign)
        until(lambda: render.contenders("licences/permits") and render.contenders("cron/leader"))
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
        ["cron", "leadership", "standby", "chief"],
        ["licences", "permit", "first", "render"],
        ["licences", "permit", "second", "render"],
        ["report", "mailer", "second"],
    ]


@pytest.mark.skipif(bool(MISSING), reason=f"needs {MISSING}")
def test_the_page_names_the_real_holders(url):
    with web(url) as address, chromium() as browser:
        browser.open(address)
        assert "/permits" not in browser.wait("#waits", "leadership") + browser.wait("#names", "semaphore", True)
        browser.click("#waits a", "licences")
        assert "first" not in browser.wait("#holders", "render")
        assert "2 permits in use" in browser.wait("#summary")
        assert "second" in browser.wait("#waiters", "first")
        browser.call("/url", url=f"{address}/lock/default/cron/leader")
        browser.wait("#summary", "1 standby candidate")
        browser.call("/url", url=f"{address}/lock/default/report")
        assert "first" not in browser.wait("#reasons", "render")
        assert browser.errors() == []
