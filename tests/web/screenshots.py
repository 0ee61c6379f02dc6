"""Makes the pictures of docs/monitoring.md from a real cluster: ``python -m tests.web.screenshots``.

With a folder as argument, it also puts there each view in both themes, at the widths of a desktop and a phone.
"""

from __future__ import annotations

import itertools
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

from tests.web.browser import chromium
from tests.web.scene import VSYNC, Programs, web
from vsync.testing.local_cluster import LocalCluster

IMAGES = Path(__file__).parents[2] / "docs" / "images"


class Hosts(LocalCluster):
    def _node(self, index, port, links):
        return replace(super()._node(index, port, links), name=f"host{index + 1}")


def every_view(browser, address, folder):
    views = {"overview": ("", "#names a"), "lock": ("/lock/default/db/schema", "#events td")}
    views |= {"node": ("/node/host2", "#names a"), "absent": ("/node/host4", "#facts dd")}
    for (view, (path, ready)), width in itertools.product(views.items(), (1200, 390)):
        browser.open(address + path, width, height=4000)
        browser.wait(ready)
        for theme in ("light", "dark"):
            (folder / f"{view}-{width}-{theme}.png").write_bytes(browser.picture("header", "section"))
            browser.press("t")


def main():
    with chromium() as browser, Hosts(5, name="shop", links=2) as cluster, Programs() as programs:
        one, two, three, _, five = (node.url for node in cluster.nodes)
        cluster.leave("host2")
        cluster.restart("host2")
        cluster.wait_view(cluster.names)
        programs.start(two, "backup", ["db/orders", "db/users"], mode="PR")
        programs.start(three, "migrate", ["db/schema"], "db/orders", one_thread=True)
        for number, url in enumerate((one, two, five), 1):
            programs.start(url, f"api-{number}", wants="db/schema", mode="PR")
        programs.start(five, "cleanup", ["cron/nightly"], "db/users")
        cluster.kill("host4")
        with web(one) as address:
            browser.open(address)
            browser.wait("#matrix .broken")
            browser.wait("#nodes td:last-child .critical", "down")
            (IMAGES / "web-cluster.png").write_bytes(browser.picture("header", ".wide"))
            browser.press("t")
            browser.click("#waits a", "db/schema")
            browser.wait("#reasons", "backup")
            (IMAGES / "web-lock.png").write_bytes(browser.picture("#subject", "#past"))
            browser.open(address, 390, height=4000)
            browser.wait("#waits tr")
            (IMAGES / "web-phone.png").write_bytes(browser.picture("header", "#waits tbody tr:first-child"))
            for folder in sys.argv[1:]:
                every_view(browser, address, Path(folder))
        subprocess.run([*VSYNC, "top", "--once", "-u", one], check=True)


if __name__ == "__main__":
    main()
