"""The process that enforces ``--max-hold`` under ``--no-fork``, where there is no guard.

The node frees the lock after the limit, whatever has become of ``dlm run``. So another process must kill the
command in time, even if ``dlm run`` is paused or has been killed.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Callable

from dlm.cli.run.guard_process import LOOK_US, MESSAGE_LIMIT, take_guard_name
from dlm.cli.run.processes import close_all_but
from vsync.helpers.clock import boot_us


class HoldTimer:
    """Make it while there is only one thread, because it forks. Raises ``OSError``.

    The new process calls ``kill`` at the deadline. ``job_runs`` lets it exit earlier once it is an orphan.
    """

    def __init__(self, kill: Callable[[], None], job_runs: Callable[[], bool]) -> None:
        reader, self._writer = os.pipe()
        parent, self._pid = os.getpid(), os.fork()
        if self._pid == 0:
            try:
                os.setpgid(0, 0)
                take_guard_name()
                close_all_but(reader)
                if deadline := int(os.read(reader, MESSAGE_LIMIT) or 0):
                    _wait_until(deadline, lambda: os.getppid() == parent or job_runs())
                    kill()
            finally:
                os._exit(0)
        os.close(reader)

    def set(self, deadline: int) -> None:
        """Set the deadline, by ``boot_us``. Call it once."""
        os.write(self._writer, b"%d" % deadline)

    def cancel(self) -> None:
        """Kill the timer's process."""
        with contextlib.suppress(ProcessLookupError):
            os.kill(self._pid, signal.SIGKILL)
        os.waitpid(self._pid, 0)


def _wait_until(deadline: int, is_needed: Callable[[], bool]) -> None:
    while (rest := deadline - boot_us()) > 0 and is_needed():
        time.sleep(min(rest, LOOK_US) / 1e6)
