"""Lock managers with very many locks."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from dlm.node.jobs import WINDOW
from dlm.protocol.modes import EX, NL
from tests.dlm.bus import Bus


class Crowded(Bus):
    """Session 1 of node 1 has many locks in lockspace ``s``. The bus's checks of everything are left to the end."""

    def __init__(self, count: int, shared: bool = False, persistent: bool = False) -> None:
        super().__init__(2 if shared else 3)
        self.count = count
        self.turns: list[float] = []
        self.longest_outbox = 0
        for node, session in (1, 1), (1, 2), (2, 1):
            self.ask(node, "space_create", session)
        for number in range(count):
            self.lock(1, b"%d" % number, EX, space="s", persistent=persistent, owner=1)
            if shared:
                self.lock(2, b"%d" % number, NL, space="s", owner=1)
            if number % 32 == 31:
                self.run()
        self.run()

    def on_answer(self, *_: Any) -> None:
        pass

    def run(self) -> None:
        while any([self.work(), self.work(), self.work(), self.busy]):  # the ring is slower than the nodes
            self.longest_outbox = max(self.longest_outbox, len(self[1].service.replica.outbox.under_way))
            self.sequence()
            self.deliver()
            self.settle()

    def ask(self, node: int, verb: str, session: int = 1, **args: Any) -> Any:
        rid = self.call(node, verb, session, space="s", **args)
        self.run()
        return self[node].answers.pop(rid)

    def watch(self) -> None:
        for node in self.alive():
            for name in ("request", "fire", "deliver", "view", "close", "leaving"):
                setattr(node.service, name, partial(self.turn, getattr(node.service, name)))

    def turn(self, function: Callable[..., None], *args: Any) -> None:
        def count(*_: Any) -> None:
            self.turns[-1] += 1

        self.turns.append(0)
        sys.setprofile(count)
        try:
            function(*args)
        finally:
            sys.setprofile(None)


def session_end(bus: Crowded) -> None:
    bus.close(1)
    bus.run()
    assert not bus[1].service.sessions.counts.total


def release(bus: Crowded) -> None:
    assert [bus.ask(node, "space_release") for node in (1, 2)] == ["space_busy"] * 2
    bus.close(1)
    assert bus.ask(2, "space_release") == {}
    assert not bus[1].table.names


def forced_release(bus: Crowded) -> None:
    assert bus.ask(2, "space_release", force=2) == {}
    assert [kind for _, kind, _ in bus[1].pushes].index("space_lost") <= WINDOW
    all_lost(bus)


def eviction(bus: Crowded) -> None:
    for members in [1], [2, 3], [1, 2, 3]:
        bus.view(members)
        bus.run()
    all_lost(bus)


def all_lost(bus: Crowded) -> None:
    assert sum(kind == "lost" for _, kind, _ in bus[1].pushes) == bus.count
    assert not bus[1].service.sessions.counts.total
