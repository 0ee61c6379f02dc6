"""The raw sessions of a drill. A drill is a generator that yields the conditions for which it waits."""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import Any

from tests.lab.ring.simulator.host import SimNode
from vsync.testing.evs_views import Violation

Condition = Callable[[], object]
Steps = Generator[Condition, None, Any]
OK = "ok"


class NoRoom(Exception):
    """A request was refused with ``too_many``, which the tiny budgets of a seed can explain."""


@dataclass(eq=False)
class Session:
    """A client that sends what it is told to, and remembers what it gets."""

    node: SimNode
    number: int
    asked: list[str] = field(default_factory=list)  #: The verbs. Request numbers begin at 1.
    replies: dict[int, tuple[str, Any]] = field(default_factory=dict)  #: ``OK`` or the code, and the data
    lost: set[int] = field(default_factory=set)  #: handles
    watches: dict[int, dict[int, str]] = field(default_factory=dict)  #: by number: the label of each token

    def take_page(self, page: dict[str, Any]) -> None:
        """Apply a push of a watch."""
        before = {} if "whole" in page else self.watches.get(page["w"], {})
        rows = {fence: label for fence, label in before.items() if fence not in page.get("removed", ())}
        self.watches[page["w"]] = rows | {row["fence"]: row["label"] for row in page.get("added", ())}
        if "ended" in page:
            del self.watches[page["w"]]

    def labels(self, number: int) -> list[str]:
        """Return what a watch shows."""
        return sorted(self.watches[number].values())

    def ask(self, verb: str, **args: Any) -> int:
        """Send a request, and return its number."""
        self.asked.append(verb)
        self.node.request(self.number, len(self.asked), "dlm", verb, args)
        return len(self.asked)

    def result(self, rid: int, expected: str = OK) -> Steps:
        """Wait for a reply, and return its data. Raises ``Violation`` if it is not the expected one."""
        yield lambda: rid in self.replies
        code, data = self.replies[rid]
        if code == "too_many" != expected:
            raise NoRoom
        if code != expected:
            raise Violation("DRILL", f"{self.asked[rid - 1]} has the result {code}, and not {expected}: {data}")
        return data

    def call(self, verb: str, expected: str = OK, /, **args: Any) -> Steps:
        """Send a request, and return its ``result``."""
        return (yield from self.result(self.ask(verb, **args), expected))
