"""What tests and screenshots share: ``vsync web`` as a process, and programs that hold locks or wait."""

from __future__ import annotations

import contextlib
import http.client
import os
import subprocess
import sys
import threading
from urllib.parse import urlsplit

import dlm
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

VSYNC = [sys.executable, "-m", "vsync"]
ODD = "<img src=x onerror=alert(1)>[b]\n\x1b[2J\u202e磁"
ODD_SHOWN = r"<img src=x onerror=alert(1)>[b]\n\x1b[2J\u202e磁"


@contextlib.contextmanager
def web(url, *options, port=0, **environment):
    """Run ``vsync web``; give the address that it prints."""
    with subprocess.Popen(
        [*VSYNC, "web", "-u", url, "--listen", str(port), *options], env=os.environ | environment, text=True,
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, preexec_fn=die_with_parent(),
    ) as process:  # fmt: skip
        try:
            yield process.stdout.readline().strip()
        finally:
            process.terminate()
            assert "Traceback" not in (said := process.communicate(timeout=60)[1]), said
    assert process.returncode == 0


def get(address, path, method="GET", **headers):
    """Return code, text and headers of the response."""
    parts = urlsplit(address)
    with contextlib.closing(http.client.HTTPConnection(parts.netloc, timeout=60)) as connection:
        connection.request(method, path, headers={"Vsync-Secret": parts.fragment, **headers})
        response = connection.getresponse()
        return response.status, response.read().decode(), response.headers


class Programs(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        self._held = []

    def start(self, url, program, holds=(), wants=None, mode="EX", space="default", one_thread=False):
        locks = self.enter_context(contextlib.closing(dlm.connect(url, name=program, space=space)))

        def hold():
            self._held += [locks.acquire(name, dlm.Mode[mode], timeout=60) for name in holds]

        def wait():
            if one_thread:
                hold()
            self._wait(locks, wants, mode)

        if not one_thread:
            hold()
        if wants:
            threading.Thread(target=wait, daemon=True).start()
            until(lambda: program in [each.program for each in locks.contenders(wants) or ()], "the wait", 60)
        return locks

    def _wait(self, locks, name, mode):
        with contextlib.suppress(dlm.DLMError):
            self._held.append(locks.acquire(name, dlm.Mode[mode]))
