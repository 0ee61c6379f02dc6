"""A node of release 78ab309, as far as the others notice it.

It speaks wire version 1 only. In the commit token it reports what its services announce, and nothing beside that.
It cannot read a node list with settings, or a PATHS frame. It lists its processes without a heading, and only if it
has had any; its own members get today's views.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from vsync.core.core import Core, CoreOutput
from vsync.services.groups.messages import LIST, encode_rows
from vsync.services.groups.stream import Stream
from vsync.testing.frame_faults import TYPE_AT
from vsync.wire.frames import WIRE_VERSION, FrameType

__all__ = ["FormerCore"]


class FormerCore(Core):
    """The core of such a node."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.engine.info = replace(self.engine.info, wire_max=WIRE_VERSION)
        for service in self.services:
            service.asides = lambda attempts=(): {}  # type: ignore[method-assign]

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

    def receive(self, frame: bytes, now: int) -> None:
        """See ``Core.receive``. It takes no part in a survey of the paths."""
        if frame[TYPE_AT] != FrameType.PATHS:
            super().receive(frame, now)
            self.engine.paths.understood_by.clear()

    def take_outputs(self) -> list[CoreOutput]:
        """See ``Core.take_outputs``. Raises ``ValueError`` if the cluster has agreed on settings."""
        if self.node_list.settings is not None and not self.engine.record.tells_removal_of(self.me.node):
            raise ValueError(f"a former release cannot read {self.node_list}")
        return super().take_outputs()
