"""Lock managers with very many requests that wait."""

from __future__ import annotations

from functools import partial
from typing import Any

from dlm.protocol.modes import EX, PR
from dlm.table.turn_budget import ITEM_COST, UNLIMITED
from tests.dlm.bus import LEASE, MS
from tests.dlm.crowded import Crowded


class Queued(Crowded):
    """Node 1 waits for locks of node 2. Node 3 does each event in one step, as former releases do."""

    def __init__(self, count: int, names: int = 0, portion: int = 16 * ITEM_COST) -> None:
        super().__init__(0)
        self.waiting = []
        for number in range(names or count):
            self.lock(2, b"%d" % number, EX, space="s")
        self.run()
        for number in range(count):
            self.waiting.append(self.lock(1, b"%d" % (number % (names or count)), PR, space="s")[0])
        self.run()
        self[1].service.replica.backlog.portion = portion
        self[3].service.replica.backlog.portion = UNLIMITED

    def deliver(self, *nodes: int, count: int = 32) -> None:
        """A ring brings a limited number of messages between two tokens."""
        super().deliver(*nodes, count=count)

    def watch(self) -> None:
        service = self[1].service
        for name in ("request", "fire", "deliver", "view", "token", "announce"):
            setattr(service, name, partial(self.returning, getattr(service, name)))

    def returning(self, function: Any, *args: Any) -> Any:
        results = []
        self.turn(lambda: results.append(function(*args)))
        return results[0]

    def views(self, *views: list[int]) -> None:
        for members in views:
            self.view(members)
            self.run()

    def all_granted(self) -> None:
        self.advance(LEASE + 100 * MS)
        assert all(map(self.granted, self.waiting))
