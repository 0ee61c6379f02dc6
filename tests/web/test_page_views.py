"""The views of one lock and of one node, and the page on a phone, in headless Chromium."""

from __future__ import annotations

import pytest

from dlm.testing.clusters import MemoryCluster
from tests.web.browser import MISSING
from tests.web.scene import ODD_SHOWN, Programs, web

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.skipif(bool(MISSING), reason=f"needs {MISSING}")]


def go(browser, address, path):
    browser.call("/url", url=address + path)


def test_from_a_search_to_a_lock_and_a_node_and_back(browser, address):
    browser.open(address, height=700)
    assert "1 node" in browser.wait("#figures div", "Fault tolerance")
    assert browser.boxes("#graph rect")[0]["bottom"] < 700
    browser.press("/sche")
    browser.wait("#names-note", "1 name.")
    browser.click("#names a", "schema")
    assert "orders" in browser.wait("#reasons", "migrate")
    assert browser.value("location.href") == f"{address}/lock/default/schema"
    assert "api" in browser.wait("#waiters")
    assert "shared" not in browser.wait("#events", "api")
    browser.click("#holders a", "b")
    browser.wait("#facts", "the quorum is retained")
    browser.wait("#node-waits", "migrate")
    assert "row/" not in browser.wait("#names", "schema", scroll=True)
    browser.call("/back")
    browser.wait("#heading", "schema")
    browser.call("/back")
    browser.wait("#names-note", "1 name.")
    assert browser.value("scrollY") > 0
    assert browser.errors() == []


def test_odd_names_have_addresses_and_a_phone_has_all_on_its_screen(browser, address, cluster):
    def fits():
        parts = browser.boxes("td, #heading, #reasons, #figures div, header button")
        return max(box["right"] for box in parts) <= browser.value("document.documentElement.scrollWidth") <= 390

    with Programs() as programs:
        long = b"%2F#?/\xff" + b"W" * 293
        programs.start(cluster["a"].url, "holder", [long])
        programs.start(cluster["b"].url, "waiter", wants=long)
        browser.open(address, 390, height=844)
        for shown, holder in ((r"%2F#?/\xffWWW", "holder"), (ODD_SHOWN, f"{ODD_SHOWN} 1")):
            browser.wait("#waits", shown)
            browser.wait("#names", shown, scroll=True)
            assert fits()
            assert browser.boxes("#graph rect")[0]["bottom"] - browser.boxes("main")[0]["top"] < 700
            browser.click("#names a", shown)
            browser.call("/refresh")
            browser.wait("#heading", shown)
            browser.wait("#holders", holder)
            assert fits()
            assert browser.each("main img") == []
            browser.click("#holders a")
            browser.wait("#node-waits", shown)
            assert fits()
            browser.click("#back")
    assert browser.errors() == []


def test_a_list_that_was_out_of_sight_gets_new_names_when_it_is_seen(browser, address, cluster):
    browser.open(address, 390, height=844)
    browser.wait("#names", "orders", scroll=True)
    browser.value("scrollTo(0, 0)")
    with Programs() as programs:
        programs.start(cluster["a"].url, "latecomer", ["added"])
        browser.wait("#names", "latecomer", scroll=True)


def test_a_view_stays_live_and_follows_a_chain_of_waits(browser, address, cluster):
    with Programs() as programs:
        programs.start(cluster["a"].url, "first", ["live"], "orders", one_thread=True)
        programs.start(cluster["b"].url, "second", wants="live")
        browser.open(f"{address}/lock/default/live")
        assert "backup" in browser.wait("#reasons li li li", "is not waiting for a lock")
    browser.wait("#summary", "Nobody holds this name")
    browser.wait("#events", "first")


def test_it_says_what_does_not_exist(browser, address):
    browser.open(address)
    for path, words in {
        "/node/z": "The nodes are a, b, c",
        "/lock/none/x": "no such lockspace",
        "/node/%ff": "does not refer to a lock or a node",
        "/lock/default/" + "x" * 301: "the limit is 300",
        "/lock/default": "does not refer to a lock or a node",
    }.items():
        go(browser, address, path)
        browser.wait("#summary", words)
        assert browser.each("section") == []


def test_a_dead_daemon_leaves_the_last_view_and_says_so(browser, address, cluster):
    with web(cluster["c"].url) as own:
        browser.open(f"{own}/lock/default/orders")
        browser.wait("#holders", "backup")
        cluster.leave("c")
        assert "old" in browser.wait("#notice", "The daemon does not answer")
        browser.wait(".old #holders", "backup")
        go(browser, own, "/lock/default/schema")
        browser.wait("#summary", "The daemon does not answer")
        assert browser.each("#holders") == []
    browser.open(f"{address}/node/c")
    browser.wait("#summary", "absent")
    browser.wait("#node-history", "c left gracefully")
    browser.click("#back")
    assert "0 nodes" in browser.wait("#figures div", "the quorum needs every member")


def test_a_suspended_lock_is_neither_free_nor_lost(browser):
    with MemoryCluster() as cluster, web(cluster.url("b")) as address:
        held = cluster.connect("a", name="worker").acquire("job")
        cluster.advance(2)
        cluster.kill("a")
        cluster.settle()
        browser.open(f"{address}/lock/default/job")
        assert "Nobody" not in browser.wait("#summary", "suspended")
        assert "worker" in browser.wait("#holders", "suspended")
        assert "lost" not in browser.wait("#events", "suspended")
        cluster.connect("c").acquire("job").release()
        assert "suspended" not in browser.wait("#events", "lost")
        browser.wait("#summary", "Nobody")
        assert not held.valid
