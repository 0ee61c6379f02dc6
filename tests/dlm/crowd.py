"""Many questions on the bus, where looking at a name takes time."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tests.dlm.bus import MS, Bus
from vsync.service import Credentials

GREEDY, OTHER = 10, 11  #: sessions of two users, at every node


class Crowd(Bus):
    """Node 1 has private names. The node ``slow`` needs ``cost`` µs for each name or lock that it looks at."""

    def __init__(self, names: int, slow: int = 1, cost: int = 0, nodes: int = 3) -> None:
        super().__init__(nodes)
        self.cost, self.worked, self.longest_turn = cost, 0, 0
        self.lists: list[Listing] = []
        self._answers = self[slow].service.questions._answers
        for number in range(names):
            self.lock(1, b"%04d" % number)
            if number % 50 == 49:
                self.run()
        self.run()
        self._looked = self._answers.looked
        for node in self.nodes:
            self.connect(node, GREEDY, 1000)
            self.connect(node, OTHER, 1001)

    def check_exclusion(self) -> None:
        """It takes quadratic time, and no lock is contended here."""

    def connect(self, node: int, session: int, uid: int) -> int:
        self[node].service.open(session, Credentials(7, uid, uid, "asker"), self.now)
        return session

    def ask(self, node: int, verb: str, session: int = GREEDY, **args: Any) -> int:
        rid = self.call(node, verb, session, **args)
        self._take_time()
        return rid

    def ls(self, node: int, session: int = GREEDY, **args: Any) -> Listing:
        self.lists.append(Listing(self, node, session, args))
        return self.lists[-1]

    def rest(self, node: int, micros: int) -> None:
        """Let a node work on no question for so long, as if other users had their turns."""
        pace = self[node].service.questions.pace
        pace.measure(self.now)
        pace.rest_until = self.now + micros

    def until(self, condition: Callable[[], object], seconds: float = 60) -> int:
        """Let the nodes and the clients work. Return how long the condition has taken."""
        began = self.now
        while not condition():
            assert self.now - began < seconds * 1e6, "it takes too long"
            self.tokens()
            self.sequence()
            self.deliver()
            self._take_time()
            has_worked = self.work()
            self._take_time()
            if not has_worked and not self.busy:
                self.now += 5 * MS
            for listing in self.lists:
                listing.go_on()
        return self.now - began

    def reply(self, rid: int, seconds: float = 60) -> Any:
        self.until(lambda: self.result(rid) is not None, seconds)
        return self.result(rid)

    def _take_time(self) -> None:
        took, self._looked = (self._answers.looked - self._looked) * self.cost, self._answers.looked
        self.now += took
        self.worked += took
        self.longest_turn = max(self.longest_turn, took)


class Listing:
    """Asks for one page after the other, as the library does."""

    def __init__(self, crowd: Crowd, node: int, session: int, args: dict[str, Any]) -> None:
        self.rows: list[Any] = []
        self.is_done = False
        self._crowd = crowd
        self._ask = lambda after: crowd.ask(node, "find", session, after=after, limit=10_000, **args)
        self._rid = self._ask(b"")

    def go_on(self) -> None:
        if not self.is_done and (page := self._crowd.result(self._rid)) is not None:
            self.rows += page
            self.is_done = not page
            if page:
                self._rid = self._ask(page[-1]["name"])

    @property
    def complete_rows(self) -> int:
        return sum(row["holders"] is not None for row in self.rows)
