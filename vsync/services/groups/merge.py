"""A merge: the nodes of a new ring list their processes, and all other messages of groups wait until they have.

A LIST is the first message of its node in the ring, and SAFE. So if one node has all lists before the ring breaks,
all nodes get them. Its *heading* says for which ring it is, and with which nodes its processes have stayed
together.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, NamedTuple

from vsync.helpers.shapes import COUNT, fits
from vsync.services.groups.epochs import KNOWLEDGE, Knowledge
from vsync.services.groups.node_processes import Listed
from vsync.types.views import View

_HEADING = (str, (str, bool, [COUNT]), KNOWLEDGE, ...)


class Part(NamedTuple):
    """Nodes whose processes have had the same views up to a regular one."""

    ring: str  #: of their last regular view
    primary: bool  #: their last view was primary
    nodes: tuple[int, ...]


class Heading(NamedTuple):
    """What a node says with its list. It stands where other messages have their group."""

    ring: str
    part: Part
    knowledge: Knowledge

    def encode(self) -> str:
        """Return it as JSON."""
        return json.dumps(self, default=sorted, separators=(",", ":"))

    @classmethod
    def decode(cls, text: str) -> Heading | None:
        """Reverse ``encode``. Return ``None`` if the list has no heading."""
        try:
            row = json.loads(text)
        except (ValueError, RecursionError):
            return None
        if not fits(row, _HEADING):
            return None
        ring, (last, primary, nodes), knowledge, *_ = row
        return cls(ring, Part(last, primary, tuple(nodes)), Knowledge.from_row(knowledge))


class Merge:
    """What has been delivered in a ring whose regular view the groups do not have yet."""

    def __init__(self, view: View) -> None:
        self.view = view
        self.ended: View | None = None  #: the transitional view behind it, if the ring has broken already
        self.missing = set(view.nodes)  #: nodes whose list is to come
        self.listed: dict[int, dict[str, list[Listed]]] = {}  #: by node and group
        self.headings: dict[int, Heading] = {}
        self.records: dict[int, list[Any]] = {}  #: by node: the rows of its ``Epochs``
        self.details: dict[int, list[Any]] = {}  #: by node: the details of these rows
        self.held: list[tuple[int, Callable[[int], None]]] = []  #: the node of each message, and what it does

    def parts(self) -> list[Part]:
        """Return the parts that come together, by their lowest nodes."""
        parts = {heading.part.nodes: heading.part for _, heading in sorted(self.headings.items())}
        return [part for _, part in sorted(parts.items())]
