"""Headless Chromium, driven through the WebDriver protocol."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import os
import shutil
import signal
import tempfile
import time
from pathlib import Path

from tests.waiting import until
from vsync.testing.local_cluster import free_ports, start_child

MISSING = [name for name in ("chromium", "chromedriver") if not shutil.which(name)]
FLAGS = [
    "--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync", "--disable-dev-shm-usage", "--disable-lcd-text",
    "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--remote-debugging-pipe",  # the browser ends with its driver
    *(["--no-sandbox"] if os.geteuid() == 0 else []),
]  # fmt: skip
ESCAPE, TAB, ENTER = "\ue00c", "\ue004", "\ue007"
LIMIT_S = 90


class Browser:
    def __init__(self, port, profile):
        self._port, self._session = port, "/session"
        options = {"binary": shutil.which("chromium"), "args": [*FLAGS, f"--user-data-dir={profile}"]}
        wanted = {"goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "ALL"}}
        self._session += "/" + self.call("", capabilities={"alwaysMatch": wanted})["sessionId"]

    def call(self, path, method="POST", **body):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=LIMIT_S)) as driver:
            driver.request(method, self._session + path, json.dumps(body))
            response = driver.getresponse()
            value = json.load(response)["value"]
        assert response.status == 200, value
        return value

    def devtools(self, command, **params):
        return self.call("/goog/cdp/execute", cmd=command, params=params)

    def open(self, url, width=1200, scheme="light", height=2400):
        self.call("/url", url="about:blank")
        self.errors()
        self.resize(width, height)
        self.devtools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.call("/url", url=url)

    def resize(self, width, height=2400):
        self.devtools(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False
        )

    def value(self, expression, *arguments):
        return self.call("/execute/sync", script=f"return {expression}", args=arguments)

    def each(self, selector, what="innerText ?? each.textContent"):
        """A property of each such element that can be seen."""
        seen = "[...document.querySelectorAll(arguments[0])].filter((each) => each.checkVisibility())"
        return self.value(f"{seen}.map((each) => each.{what})", selector)

    def boxes(self, selector):
        return self.each(selector, "getBoundingClientRect().toJSON()")

    def wait(self, selector, words="", scroll=False):
        """Wait until such an element shows the words; return its text.

        ``scroll`` keeps its section in sight meanwhile. The first list of names can be one that the server made
        for an earlier viewer, and the page renews it only while it is in sight.
        """
        end = time.monotonic() + LIMIT_S
        while not (found := [text for text in self.each(selector) if words in text]):
            assert time.monotonic() < end, f"no {words!r} in {selector}: {self.each('body')} {self.errors()}"
            if scroll:
                self.each(selector, "closest('section').scrollIntoView()")
            time.sleep(0.1)
        return found[0]

    def press(self, keys):
        actions = [{"type": kind, "value": key} for key in keys for kind in ("keyDown", "keyUp")]
        self.call("/actions", actions=[{"type": "key", "id": "keyboard", "actions": actions}])

    def click(self, selector, words=""):
        """Click with the mouse on the first such element that shows the words."""
        self.wait(selector, words)
        every = "[...document.querySelectorAll(arguments[0])]"
        match = "(each) => each.checkVisibility() && each.textContent.includes(arguments[1])"
        (element,) = self.value(f"{every}.find({match})", selector, words).values()
        self.call(f"/element/{element}/click")

    def errors(self):
        """What the console has got since the last call."""
        return [entry["message"] for entry in self.call("/se/log", type="browser")]

    def picture(self, first, last):
        """The page from one element to another, as a PNG."""
        top, bottom = max(0, self.boxes(first)[0]["top"] - 10), self.boxes(last)[-1]["bottom"] + 10
        clip = {"x": 0, "y": top, "width": self.value("innerWidth"), "height": bottom - top, "scale": 1}
        return base64.b64decode(self.devtools("Page.captureScreenshot", clip=clip)["data"])


@contextlib.contextmanager
def chromium():
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder, contextlib.ExitStack() as stack:
        port, log = free_ports(1)[0], Path(folder, "log")
        driver = stack.enter_context(start_child(["chromedriver", f"--port={port}"], log))
        stack.callback(os.killpg, driver.pid, signal.SIGKILL)
        until(lambda: "successfully" in log.read_text(), "the start of chromedriver", LIMIT_S)
        browser = Browser(port, Path(folder, "profile"))
        stack.callback(browser.call, "", "DELETE")
        yield browser
