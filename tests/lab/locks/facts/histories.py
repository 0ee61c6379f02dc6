"""What programs were told about one fact, and whether a single copy that never fails could have told them that.

FACT-LOST      What a program has been told stays true until a later call changes it.
FACT-INVENTED  A fact has only changes that a call has asked for, each at most once, and none that was refused.

A change takes effect at some time after its call has begun, or never. It is *known* as soon as a program has been
told of it: by its own reply, or by that of any other call. Times are those of the simulator.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from vsync.testing.evs_views import Violation

MOST_ADDITIONS = 60  #: Each has a bit of its own, and their sum must fit into a ``count`` request.


@dataclass(slots=True, eq=False)
class Change:
    """One attempt to change a fact."""

    value: object
    began: float
    known: float = math.inf

    def told(self, now: int) -> None:
        """A program has learnt that this change has taken effect."""
        self.known = min(self.known, now)

    def __str__(self) -> str:
        return f"{self.value!r} (asked at {self.began / 1000:.1f} ms, told at {self.known / 1000:.1f} ms)"


class Register:
    """A fact whose changes replace its value. It begins with ``None``."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.changes = [Change(None, -1, -1)]

    def change(self, value: object, now: int) -> Change:
        """A call begins that may write this value."""
        self.changes.append(Change(value, now))
        return self.changes[-1]

    def refused(self, change: Change) -> None:
        """That call has promised that it has written nothing."""
        self.changes.remove(change)

    def read(self, values: tuple[object, ...], began: int, now: int, own: Change | None = None) -> None:
        """The fact had one of these values between the two times, before the caller's ``own`` change."""
        others = [each for each in self.changes if each is not own]
        if not (sources := [each for each in others if each.value in values]):
            raise Violation("FACT-INVENTED", f"{self.name} is {values}, which nobody has written")
        newest = max((each for each in others if each.known < began), key=lambda each: each.began)
        if not (sources := [each for each in sources if each.known >= newest.began]):
            raise Violation("FACT-LOST", f"{self.name} is {values} at {now / 1000:.1f} ms, after {newest}")
        if len(sources) == 1:
            sources[0].told(now)


class Sum:
    """A counter. Each addition is another power of two, so a value shows exactly which ones it contains."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.additions: dict[int, Change] = {}  #: by amount
        self.deletions: list[Change] = []
        self._amounts = (1 << bit for bit in range(MOST_ADDITIONS))

    def add(self, now: int) -> int:
        """A call begins. Return its amount, or 0 if none is left."""
        if amount := next(self._amounts, 0):
            self.additions[amount] = Change(amount, now)
        return amount

    def delete(self, now: int) -> Change:
        """A call begins that may delete the counter."""
        self.deletions.append(Change("deleted", now))
        return self.deletions[-1]

    def replace(self, now: int) -> tuple[int, Change]:
        """A call begins that may set the counter to the returned amount: a deletion and an addition in one step."""
        amount = self.add(now)
        self.deletions.append(Change(amount, now))
        return amount, self.deletions[-1]

    def refused(self, amount: int) -> None:
        """That call has promised that it has added nothing."""
        if (addition := self.additions.pop(amount)).known < math.inf:
            raise Violation("FACT-INVENTED", f"{self.name} has contained {addition}, which was then refused")

    def read(self, value: int, began: int, now: int, own: int = 0) -> None:
        """The counter had this value between the two times, just after the caller's ``own`` addition."""
        said = f"{self.name} is {value:#b} at {now / 1000:.1f} ms"
        if value & own != own or value & ~sum(self.additions):
            raise Violation("FACT-INVENTED", f"{said}, by adding {own}, of {sum(self.additions):#b}")
        for amount, addition in self.additions.items():
            if value & amount:
                for each in self.deletions:
                    if addition.known < each.began and each.known < began:
                        raise Violation("FACT-LOST", f"{said}, with {addition}, although it was {each}")
                addition.told(now)
            elif addition.known < began:
                causes = [each for each in self.deletions if each.known >= addition.began and each.value != amount]
                if not causes:
                    raise Violation("FACT-LOST", f"{said}, without {addition}")
                if len(causes) == 1:
                    causes[0].told(now)
