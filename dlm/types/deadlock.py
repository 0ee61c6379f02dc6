"""The cycle of waits that a ``Deadlock`` reports."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from dlm.types.locks import Mode
from dlm.types.names import HIDDEN, NO_NAMES, name_text
from dlm.types.rows import Row, frozen_row
from vsync.helpers.text import process_at


@frozen_row
class Waiting(Row):
    """One request in the cycle of a :exc:`~dlm.Deadlock`.

    Each request waits for a lock that belongs to the owner of the next request in the cycle.
    """

    name: bytes  #: The requested name.
    space: str  #: The lockspace of the name.
    node: int  #: The ID of the owner's node.
    session: int  #: The number of the owner's session on that node.
    pid: int  #: The owner's process ID.
    program: str  #: The ``name`` with which the owner connected.
    mode: Mode | None  #: The mode already held if the request is a conversion, otherwise ``None``.
    asked: Mode | None  #: The requested mode.

    @property
    def hidden(self) -> bool:
        """Whether the request is in a lockspace that the caller may not open. If so, all fields are empty."""
        return not self.name

    @property
    def who(self) -> str:
        """A human-readable description of the request's owner."""
        return self._who_with(NO_NAMES)

    def _who_with(self, nodes: Mapping[int, str]) -> str:
        """The same with the names of nodes, which ``nodes`` has by their ids."""
        if self.hidden:
            return "a process"
        node = nodes.get(self.node, self.node)
        return process_at(self.pid, self.program, node)

    @property
    def wants(self) -> str:
        """A human-readable description of what the request is waiting for."""
        if self.hidden:
            return f"waits {HIDDEN}"
        asked = f" in {self.asked.name}" if self.asked is not None else ""
        holding = f" (holding {self.mode.name})" if self.mode is not None else ""
        return f"waits for {name_text(self.name)!r}{asked}{holding}"

    def __str__(self) -> str:
        return f"{self.who} {self.wants}"


def cycle_from(rows: Iterable[Mapping[str, Any]]) -> tuple[Waiting, ...]:
    """Return the cycle in the node's refusal, the refused request first."""
    return tuple(map(Waiting._from_row, rows))


def cycle_text(cycle: Iterable[Waiting], nodes: Mapping[int, str] = NO_NAMES) -> str:
    """Return the whole cycle as one sentence that ends where it began."""
    links = list(cycle)
    if not links:
        return ""
    text = f"{links[0]._who_with(nodes)} {links[0].wants}"
    for link in links[1:]:
        text += f" behind {link._who_with(nodes)}, which {link.wants}"
    return f"{text} behind {links[0]._who_with(nodes)}"
