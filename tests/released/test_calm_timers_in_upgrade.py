"""The preset of calm timers while a node still runs the last release."""

import json
import time

import pytest

import dlm
import vsync
from tests.released.cluster import LIMIT_S, NAMES, last_release
from tests.waiting import until
from vsync.health.short_stalls import VIEW_CHANGE_US
from vsync.presets import CALM

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, last_release]


def test_the_stall_of_an_old_node_leads_to_calm_timers_on_all_nodes(mixed, today):
    url = mixed.url("a")

    def notes():
        reply = json.loads(today.run("vsync", "check", "--json", "-t", "30", "--url", url).stdout)
        return [row for row in reply["findings"] if row["code"] == "short_stalls"]

    until(lambda: mixed.status("a")["facts"][0]["uptime_us"] > VIEW_CHANGE_US, "the end of a's start")
    with mixed.paused("a"):
        time.sleep(1.5)
    mixed.together()
    (note,) = until(notes, "the suggestion")

    with dlm.connect(url) as at_old, dlm.connect(mixed.url("b")) as at_new:
        held = [at_old.acquire("old", timeout=LIMIT_S), at_new.acquire("new", timeout=LIMIT_S)]
        done = today.run(*note["steps"][0]["command"].split(), "--url", url)
        assert done.returncode == 0, done.stderr
        mixed.together()
        with mixed.paused("a"):
            time.sleep(2)
        mixed.together()
        assert all(each.wait_valid(LIMIT_S) for each in held)
    for node in NAMES:
        with vsync.connect(mixed.url(node)) as client:
            assert client.settings()["settings"]["timing.token_ms"] == CALM.token_ms
    assert not notes()
