"""A node of the last release, 0.6.0, as far as the others notice it.

It offers that release's wire versions, and writes only that release's keys into the commit token. So a newer
feature stays switched off while such a node is a member. The bugs of that release are not modelled, nor are the
keys that no node reads.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from vsync.core.core import Core
from vsync.service import overriding
from vsync.types.views import View
from vsync.wire.versions import FORWARDING


class FormerCore(Core):
    """The core of such a node."""

    wire_min, wire_max = FORWARDING, FORWARDING
    #: docs/design/ring.md explains the keys.
    commit_keys = frozenset({
        0x101, 0x301, 0x801, 0x901, 0xE01, 0xF01, 0x1601, 0x202, 0x402, 0x103, 0x203, 0x303, 0x603, 0x803,
    })  # fmt: skip

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.engine.info = replace(self.engine.info, wire_min=self.wire_min, wire_max=self.wire_max)
        self.stores = {}
        del self.by_name[self.states.name], self._by_tag[self.states.tag]
        self.services = [each for each in self.services if each is not self.states]
        self._on_fire, self._timed = overriding(self.services, "fire"), overriding(self.services, "next_deadline")
        for service in self.services:
            service.asides = partial(self._known_asides, service.asides)  # type: ignore[method-assign]

    def _receive_direct(self, frame: bytes, now: int) -> None:
        """That release knows no direct frames."""

    def _known_asides(
        self, asides: Callable[[Sequence[View]], Mapping[int, bytes]], attempts: Sequence[View] = ()
    ) -> Mapping[int, bytes]:
        return {key: value for key, value in asides(attempts).items() if key in self.commit_keys}
