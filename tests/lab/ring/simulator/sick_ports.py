"""Faults of one host's network port, and outages of all ports. ``Network.heal`` does not end them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from random import Random
from typing import NamedTuple

from tests.lab.ring.frame_faults import TYPE_AT
from vsync.services.states.messages import TAG
from vsync.testing.virtual_node import Scheduler
from vsync.wire.frames import MAGIC, FrameType
from vsync.wire.store_frames import decode_report

Link = tuple[int, int]  #: from which node to which
QUEUE = 50  #: frames that a link keeps while it repeats the first one
QUICK_TRIES, DOUBLINGS = 5, 3  #: after so many tries, the time between two doubles so many times
_REPORT, _STATE = bytes([FrameType.REPORT]), bytes([FrameType.STATE])


def store_of(frame: bytes) -> str:
    """Return the store that has sent a direct frame; empty for a frame of the ring.

    Each store has its own random numbers, so that its frames move no other frame.
    """
    kind = frame[TYPE_AT : TYPE_AT + 1] if frame.startswith(MAGIC) else b""
    if kind == _REPORT:
        return "states" if decode_report(frame).key == TAG else "facts"
    return "states" if kind == _STATE else ""


class PortFault(NamedTuple):
    """What is wrong with a port."""

    loss_in: float = 0.0
    loss_out: float = 0.0
    delay: int = 0  #: µs in each direction
    mtu: int = 1 << 30  #: larger frames are lost


WELL = PortFault()


class SickPorts:
    """Loses and delays frames, and hands the others to ``forward(link, frame, delay)``."""

    def __init__(self, scheduler: Scheduler, seed: int, forward: Callable[[Link, bytes, int], None]) -> None:
        self.faults: dict[int, PortFault] = {}  #: by node
        self.has_outage = False
        #: If not 0, a link repeats a lost frame after so many µs and holds back the later ones, like TCP.
        self.resend_after = 0
        self._scheduler, self._forward = scheduler, forward
        self._rng = Random(f"ports/{seed}")
        self._store_rngs = {"facts": Random(f"ports/reports/{seed}"), "states": Random(f"ports/states/{seed}")}
        self._queues: dict[Link, deque[bytes]] = {}

    @property
    def is_active(self) -> bool:
        """False if all frames pass unchanged."""
        return bool(self.faults or self.has_outage or self._queues)

    def send(self, link: Link, frame: bytes) -> None:
        """Pass a frame through the ports at both ends of its link."""
        if link not in self._queues:
            self._queues[link] = deque([frame])
            self._flush(link, 0)
        elif len(self._queues[link]) < QUEUE:
            self._queues[link].append(frame)

    def _flush(self, link: Link, tries: int) -> None:
        queue = self._queues[link]
        sender, receiver = (self.faults.get(node, WELL) for node in link)
        loss = 1.0 if self.has_outage else max(sender.loss_out, receiver.loss_in)
        while queue:
            rng = self._store_rngs.get(store_of(queue[0]), self._rng)
            if len(queue[0]) <= min(sender.mtu, receiver.mtu) and rng.random() >= loss:
                self._forward(link, queue[0], max(sender.delay, receiver.delay))
                tries = 0
            elif self.resend_after:
                wait = self.resend_after << min(max(tries - QUICK_TRIES, 0), DOUBLINGS)
                self._scheduler.after(wait, self._flush, link, tries + 1)
                return
            queue.popleft()
        del self._queues[link]
