"""For how long each holder has had its lock.

A lock records only when it was requested, and a standby may have waited for days. So the time of the grant comes
from the node's history. If the node has forgotten the grant or has never seen it, the request gives an upper bound.
"""

from __future__ import annotations

import dlm
from dlm.client.session import inspection
from dlm.client.session.flows import run
from vsync.helpers.text import duration

MAX_HISTORIES = 32  #: that one command reads, because the node searches all its events for each name


class HoldAges:
    """The ages for one command. Use it while the client is open."""

    def __init__(self, locks: dlm.Client) -> None:
        self._locks = locks
        self._names: set[bytes] = set()
        self._granted_us: dict[int, int] = {}  #: by fencing token
        self._now_us = 0

    def of(self, lock: bytes, holder: dlm.Holder) -> str:
        """Return ``4 s``, or ``at most 4 s``."""
        if lock not in self._names and len(self._names) < MAX_HISTORIES:
            self._read(lock)
        if holder.fence in self._granted_us:
            return self._since(self._granted_us[holder.fence])
        return f"at most {self._since(holder.since_us)}" if holder.since_us else "an unknown time"

    def _read(self, lock: bytes) -> None:
        answer = run(inspection.events(self._locks, lock, None, inspection.HISTORY_PAGE))
        self._names.add(lock)
        self._now_us = answer["now_us"]
        for row in answer["events"]:
            if row["what"] in ("granted", "converted") and row["fence"] != row["before_fence"]:
                self._granted_us[row["fence"]] = row["at_us"]

    def _since(self, time_us: int) -> str:
        return duration(max(0, self._now_us - time_us))
