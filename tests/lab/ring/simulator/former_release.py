"""A node of the last release, 0.7.0, as far as the others notice it.

It offers that release's wire versions, names that release, and writes only that release's keys into the commit
token. So a newer feature stays switched off while such a node is a member. The bugs of that release are not
modelled, nor are the keys that the current code does not send.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from vsync.core.core import Core
from vsync.types.views import View
from vsync.wire.versions import FORWARDING, RELEASE_ASIDE


class FormerCore(Core):
    """The core of such a node."""

    wire_min, wire_max = FORWARDING, FORWARDING
    version, release = "0.7.0", bytes([0, 7])
    #: docs/design/ring.md explains the keys.
    commit_keys = frozenset({
        0x100, 0x101, 0x301, 0x901, 0xE01, 0xF01, 0x1601, 0x1701, 0x103, 0x203, 0x303, 0x603, 0x803, 0xA03, 0xB03,
    })  # fmt: skip

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.engine.info = replace(self.engine.info, wire_min=self.wire_min, wire_max=self.wire_max)
        self.engine.least_release = b""  # it refuses no member by the commit token
        for service in self.services:
            service.asides = partial(self._known_asides, service.asides)  # type: ignore[method-assign]

    def _known_asides(
        self, asides: Callable[[Sequence[View]], Mapping[int, bytes]], attempts: Sequence[View] = ()
    ) -> Mapping[int, bytes]:
        known = {key: value for key, value in asides(attempts).items() if key in self.commit_keys}
        return {**known, RELEASE_ASIDE: self.release} if RELEASE_ASIDE in known else known
