"""Makes the pictures of docs/web.md from a real cluster: ``python -m tests.web.screenshots``."""

from __future__ import annotations

import subprocess
from dataclasses import replace
from pathlib import Path

from tests.web.browser import chromium
from tests.web.scene import VSYNC, Programs, web
from vsync.testing.local_cluster import LocalCluster

IMAGES = Path(__file__).parents[2] / "docs" / "images"


class Hosts(LocalCluster):
    def _node(self, index, port, links):
        return replace(super()._node(index, port, links), name=f"host{index + 1}")


def main():
    with chromium() as browser, Hosts(5, name="shop", links=2) as cluster, Programs() as programs:
        one, two, three, _, five = (node.url for node in cluster.nodes)
        cluster.leave("host2")
        cluster.restart("host2")
        cluster.wait_view(cluster.names)
        programs.start(two, "backup", ["db/orders", "db/users"], mode="PR")
        programs.start(three, "migrate", ["db/schema"], "db/orders")
        for number, url in enumerate((one, two, five), 1):
            programs.start(url, f"api-{number}", wants="db/schema", mode="PR")
        programs.start(five, "cleanup", ["cron/nightly"], "db/users")
        cluster.kill("host4")
        with web(one) as address:
            browser.open(address)
            browser.wait("#matrix .broken")
            browser.wait("#nodes td:last-child .critical", "down")
            (IMAGES / "web-cluster.png").write_bytes(browser.picture("header", ".wide"))
            browser.press("t/db/")
            browser.wait("#names-note", "3 names")
            (IMAGES / "web-locks.png").write_bytes(browser.picture("#waiting", "#locks"))
        subprocess.run([*VSYNC, "top", "--once", "-u", one], check=True)


if __name__ == "__main__":
    main()
