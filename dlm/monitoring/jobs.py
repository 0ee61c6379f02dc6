"""The last success of periodic jobs. The operator names the jobs, which limits the requests and the series."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Sequence

from dlm.types.recipe_names import last_run
from dlm.types.status_rows import NameRow
from vsync.errors import RequestFailed, VsyncError
from vsync.ipc.channel import Channel
from vsync.ipc.socket_channel import connect
from vsync.monitoring.metrics import reader
from vsync.monitoring.metrics.metric import Metric

Successes = dict[tuple[str, str], float]  #: Unix times, by lockspace and name

# fmt: off
JOBS: tuple[Metric[Successes], ...] = (
    Metric("dlm_cluster_job_last_success_timestamp_seconds",
           "When the last successful run of a job named with --job started, or 0 if no success is recorded.",
           lambda successes: successes, ("space", "name")),
)
# fmt: on


class JobReader:
    """Reads the records of some jobs, at most once a second however many threads want them."""

    def __init__(self, url: str | None, space: str, names: Sequence[str]) -> None:
        self._url, self._space, self._names = url, space, names
        self._mutex = threading.Lock()
        self._last: Successes = {}
        self._until = 0.0

    def read(self) -> Successes:
        """Return the times. There are none if the daemon does not reply or denies access to the lockspace."""
        with self._mutex:
            if self._names and time.monotonic() >= self._until:
                self._last = {}
                with (
                    contextlib.suppress(VsyncError, OSError),
                    contextlib.closing(connect(self._url, "vsync metrics")) as channel,
                ):
                    self._last = {(self._space, name): self._success(channel, name) for name in self._names}
                self._until = time.monotonic() + reader.KEEP_S
            return self._last

    def _success(self, channel: Channel, name: str) -> float:
        """Every node has the record of a job, so no other node is asked."""
        args = {"space": self._space, "name": name.encode(), "local": True}
        try:
            row: NameRow = channel.call("dlm", "show", args, reader.TIMEOUT_S)
        except RequestFailed as error:
            if error.code not in ("unknown", "no_space"):
                raise
            return 0
        run = last_run(row)
        return run.started.timestamp() if run and run.has_succeeded else 0
