"""The lock of a program is broken whose library knows no breaks."""

from __future__ import annotations

import os
import signal

import pytest

import dlm
from tests.live.programs import python
from tests.released.cluster import LIMIT_S, first_release

pytestmark = [pytest.mark.live, pytest.mark.long, first_release]

STOPPING = """
import contextlib, dlm, os, signal, sys
with dlm.connect(sys.argv[1]) as locks:
    held, other = locks.acquire("stopped"), locks.acquire("other")
    os.kill(os.getpid(), signal.SIGSTOP)
    print(held.valid)
    with contextlib.suppress(dlm.LockLost):
        held.release()
    print(other.wait_valid(60))
"""


def test_an_old_client_loses_its_lock(mixed, old):
    with (
        python("-c", STOPPING, mixed.url("b"), env=old.env, cwd=mixed.folder) as process,
        dlm.connect(mixed.url("a")) as rival,
        dlm.connect(mixed.url("c")) as locks,
    ):
        os.waitpid(process.pid, os.WUNTRACED)
        assert rival.try_lock("stopped") is None
        (former,) = locks.break_lock("stopped")
        with rival.lock("stopped", timeout=LIMIT_S) as held:
            assert held.fence > former.fence
            process.send_signal(signal.SIGCONT)
            assert process.stdout.read() == "False\nTrue\n"
    assert "dlm.lock_broken" in (mixed.folder / "b.log").read_text()
