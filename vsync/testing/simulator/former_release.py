"""A node of release 0.2.0, as far as the others notice it.

It lists its processes without a heading, and only if it has had any; its own members get today's views. It knows
that its packets are stable one rotation later, and speaks no wire version 4.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from vsync.core.core import Core
from vsync.services.groups.messages import LIST, encode_rows
from vsync.services.groups.stream import Stream
from vsync.wire.frames import LEAST_VERSION

__all__ = ["FormerCore"]


class FormerCore(Core):
    """The core of such a node."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.engine.counts_passed_aru = self.engine.timers_adapt = False
        self.engine.info = replace(self.engine.info, wire_max=LEAST_VERSION)
        self.groups.asides = lambda attempts=(): {}  # type: ignore[method-assign]

    def host_loses_packets(self, node: int, heavily: bool, now: int) -> None:
        """Its transport measures no loss."""

    def start(self, now: int) -> None:
        """See ``Core.start``."""
        super().start(now)
        clients, stream = self.groups.clients, self.groups.stream

        def send_list(ring: str, heading: str, records: object) -> None:
            assert stream.merge is not None
            if LIST in clients._kinds and len({entry.old_ring for entry in stream.merge.view.entries.values()}) > 1:
                every = [each for client in clients.by_session.values() for each in client.memberships.values()]
                self.submit(encode_rows(LIST, [each.rows[LIST] for each in every if each.listed]), urgent=True)
                for message in clients._announcements(every):
                    self.submit(message, urgent=True)
            stream._end_merge(stream.merge, self.now)  # it waits for no list

        def take_list(node: int, position: int, heading: object, rows: Any, now: int) -> None:
            Stream._list(stream, node, position, None, rows, now)

        clients.send_list = send_list  # type: ignore[method-assign]
        stream._list = take_list  # type: ignore[method-assign]
