"""The page in headless Chromium, with real daemons."""

from __future__ import annotations

import contextlib
import itertools

import pytest

from tests.timers import LiveCluster
from tests.web.browser import ENTER, ESCAPE, MISSING, TAB
from tests.web.scene import ODD_SHOWN, web
from vsync.testing.local_cluster import free_ports

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.skipif(bool(MISSING), reason=f"needs {MISSING}")]


@pytest.fixture
def page(browser, address):
    browser.open(address)
    browser.wait("#names", "orders", scroll=True)
    yield browser
    assert browser.errors() == []  # also what the content security policy has refused


def test_it_shows_who_waits_for_whom_and_names_stay_text(page, address):
    assert "backup" in page.wait("#waits tr", "orders")
    places = dict(zip(page.each("#graph .title"), page.boxes("#graph rect"), strict=True))
    chain = ["backup", "orders", "migrate", "schema", "api"]
    assert all(places[one]["right"] < places[other]["left"] for one, other in itertools.pairwise(chain))
    for part in ("#waits", "#names", "#graph .lock", "#space"):
        page.wait(part, ODD_SHOWN)
    assert page.each("main img") == []
    loaded = page.value("performance.getEntriesByType('resource').map((each) => each.name)")
    assert all(name.startswith(address.partition("#")[0]) for name in loaded)


def test_search_theme_and_pause_by_keyboard(page):
    page.press("/ow/")
    page.wait("#names:not(.old) tbody tr:last-child", "row/24")  # the list for "ow" ends with that name, too
    page.press(TAB + TAB + ENTER)
    page.wait("#names-note", "5 names on page 2")
    page.press(ESCAPE)
    page.wait("#names", "orders")
    light = page.value("getComputedStyle(document.body).color")
    page.press("tp")
    assert page.value("getComputedStyle(document.body).color") != light
    page.wait("#notice", "Paused")


def test_a_node_leaves_and_selected_text_stays(page, cluster):
    page.value("getSelection().selectAllChildren(document.querySelector('#names code'))")
    page.wait("#figures", "3 of 3")
    cluster.leave("c")
    assert page.wait("#ring .node.critical").startswith("c, ")
    page.wait("#history li", "c left gracefully")
    page.wait("#findings .warning")
    assert page.value("String(getSelection())") == ODD_SHOWN


def test_sixteen_nodes_without_quorum_fit_any_window(browser):
    def apart(one, other):
        return one["right"] <= other["left"] or one["bottom"] <= other["top"]

    with contextlib.closing(LiveCluster(16)) as many:
        many.restart("a")
        with web(many["a"].url) as address:
            browser.open(address, scheme="dark")
            browser.wait("#figures", "1 of 16")
            browser.wait(".dark #verdict", "Critical")
            for width in (1200, 400):
                browser.resize(width)
                boxes = browser.boxes("#ring circle, #ring text:not(.number)")
                assert len(boxes) == 32
                assert all(
                    apart(one, other) or apart(other, one) for one, other in itertools.combinations(boxes, 2)
                )
                assert browser.value("document.documentElement.scrollWidth") <= width


def test_it_says_what_is_gone_and_recovers(browser):
    port, secret = free_ports(1)[0], "0123456789abcdef"
    with contextlib.closing(LiveCluster(1)) as one:
        with web(one["a"].url, port=port, VSYNC_WEB_SECRET=secret) as address:
            assert secret not in address
            browser.open(f"http://127.0.0.1:{port}/")
            browser.wait("#notice", "The secret is missing")
            browser.value(f"location.hash = '{secret}'")
            browser.wait("#notice", "The daemon does not answer")
            one.start()
            browser.wait("#data:not(.old)", "1 of 1")
            one.stop("a")
            browser.wait("#findings", "stopped")
            assert "s old" in browser.wait("#notice", "The daemon does not answer")
            one.cont("a")
            browser.wait("#data:not(.old)")
        browser.wait("#notice", "vsync web does not answer")
        assert browser.value("document.title").startswith("Unknown")
        with web(one["a"].url, port=port, VSYNC_WEB_SECRET=secret):
            browser.wait("#data:not(.old)")
