"""Sends a change of the node list, and repeats it if it collides with another change.

The cluster makes one change at a time. A managed cluster also makes changes by itself, often right after a command:
it gives votes to new nodes and updates its key store. An operator cannot know when that happens.

Those changes never affect the names, machines or addresses of the nodes. If these have changed, the command may no
longer mean what its caller intended, so the refusal is passed on.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

from vsync.errors import RequestFailed
from vsync.helpers.timeouts import seconds_to_wait
from vsync.ipc.channel import Channel

_COLLISIONS = frozenset({"busy", "overtaken", "lost"})
_PAUSE_S = 0.02


def change_list(channel: Channel, verb: str, args: Mapping[str, Any], timeout: float | None) -> dict[str, Any]:
    """Return the reply when the change is in force. Raises ``RequestFailed`` or ``TimeoutError``."""
    began, limit = time.monotonic(), seconds_to_wait(timeout)

    def time_left() -> float | None:
        return None if limit is None else max(began + limit - time.monotonic(), 0)

    def machines() -> list[tuple[Any, ...]]:
        rows = channel.call("nodes", "ls", {}, time_left())["nodes"]
        return [(row["id"], row["name"], row["since"], row["addresses"]) for row in rows]

    before = machines()
    while True:
        asked = time.monotonic()
        try:
            return dict(channel.call("nodes", verb, args, time_left()))
        except RequestFailed as error:
            if error.code not in _COLLISIONS:
                raise
            time.sleep(_PAUSE_S)
            # A node holds a change while disks lag. A timeout in the next attempt would hide which ones they are.
            left = time_left()
            if (left is not None and left <= time.monotonic() - asked) or machines() != before:
                raise
