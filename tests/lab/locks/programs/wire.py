"""One direction of a connection between a program and its node: frames arrive in order, and may have to wait."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

import msgpack

from vsync.testing.virtual_node import Scheduler

Frame = list[Any]
END: Frame = []  #: the other side has closed the connection


class Wire:
    """``take(frame)`` is called ``delay()`` µs after a frame was sent, or later if ``flows()`` is false then."""

    def __init__(
        self,
        scheduler: Scheduler,
        take: Callable[[Frame], None],
        delay: Callable[[], int],
        flows: Callable[[], bool],
    ) -> None:
        self.frames: deque[tuple[int, Frame]] = deque()  #: each with the time of its arrival
        self._scheduler = scheduler
        self._take = take
        self._delay = delay
        self._flows = flows
        self.stalled = False  #: a frame has arrived and waits for ``go_on``

    def send(self, frame: Frame) -> None:
        """Send a copy, with the types that a socket would give it."""
        at = self._scheduler.now + self._delay()
        self.frames.append((at, msgpack.unpackb(msgpack.packb(frame), strict_map_key=False)))
        if len(self.frames) == 1:
            self._scheduler.at(at, self._arrive)

    def go_on(self) -> None:
        """Let the frames that wait be taken, if they can."""
        if self.stalled:
            self.stalled = False
            self._scheduler.after(0, self._arrive)

    def _arrive(self) -> None:
        frames = self.frames
        while frames and frames[0][0] <= self._scheduler.now:
            if not self._flows():
                self.stalled = True
                return
            self._take(frames[0][1])  # it stays in the queue meanwhile, so that ``send`` schedules nothing
            frames.popleft()
        if frames:
            self._scheduler.at(frames[0][0], self._arrive)
