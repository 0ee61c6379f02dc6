"""Exporters and a Prometheus for tests."""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import shutil
import subprocess
import threading
import time
from pathlib import Path
from urllib.parse import urlencode

import pytest

from vsync.testing.local_cluster import free_ports, start_child

pytest.importorskip("prometheus_client", reason="the extra metrics is not installed")

from vsync.monitoring.metrics.exporter import Exporter

ROOT = Path(__file__).parents[2]
CONFIGS = ROOT / "configs/monitoring"
RULES = (CONFIGS / "alerts.yml").read_text()


def tool(name):
    return shutil.which(name) or pytest.skip(f"{name} is not installed (Debian's package prometheus)")


def promtool(*words, text=None):
    done = subprocess.run([tool("promtool"), *words], input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def get(port, path, method="GET", **headers):
    """Return code and text."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request(method, path, headers=headers)
        reply = connection.getresponse()
        return reply.status, reply.read().decode()


def samples(port):
    code, text = get(port, "/metrics")
    assert code == 200
    return {series: float(value) for series, value in re.findall(r"^(\w.*) (\S+)$", text, re.MULTILINE)}


def becomes(read, wanted):
    """Wait until ``read()`` gives ``wanted``; a failure shows the difference."""
    end = time.monotonic() + 60
    while (found := read()) != wanted:
        assert time.monotonic() < end, f"{found} instead of {wanted}"
        time.sleep(0.1)


@contextlib.contextmanager
def exporter(url, **options):
    """Give the port of an exporter in this process."""
    with Exporter("127.0.0.1", 0, url, **options) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
            thread.join()


class Prometheus:
    """Has the project's configuration and rules with shorter times. ``ports``: of each node's exporter."""

    def __init__(self, folder, ports):
        (folder / "alerts.yml").write_text(re.sub(r" +for: .*\n", "", RULES).replace("> 600", "> 1"))
        config = (CONFIGS / "prometheus.yml").read_text().replace("15s", "500ms").partition("- targets")[0]
        targets = [{"targets": [f"127.0.0.1:{port}"], "labels": {"instance": name}} for name, port in ports.items()]
        (folder / "prometheus.yml").write_text(config + json.dumps(targets))
        [self.port] = free_ports(1)
        command = [
            tool("prometheus"), f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/data",
            f"--web.listen-address=127.0.0.1:{self.port}",
        ]  # fmt: skip
        self._process = start_child(command, folder / "prometheus.log")

    def close(self):
        self._process.kill()
        self._process.wait()

    def query(self, expression):
        """Return the series; none while Prometheus starts."""
        with contextlib.suppress(ConnectionError):
            code, text = get(self.port, f"/api/v1/query?{urlencode({'query': expression})}")
            assert code in (200, 503), text
            if code == 200:
                return json.loads(text)["data"]["result"]
        return []

    def firing(self, name, **labels):
        alerts = json.loads(get(self.port, "/api/v1/alerts")[1])["data"]["alerts"]
        for alert in alerts:
            assert not re.search(r"^ |  | \.|\(\)|<", alert["annotations"]["summary"]), (
                f"a label is missing: {alert}"
            )
        return any({"alertname": name, **labels}.items() <= alert["labels"].items() for alert in alerts)

    def fires(self, name, **labels):
        becomes(lambda: self.firing(name, **labels), True)

    def ends(self, name, **labels):
        becomes(lambda: self.firing(name, **labels), False)
