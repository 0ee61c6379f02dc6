"""The rule for options that a node has confirmed.

OPTION      An option that ``space_set`` has confirmed is in the table of every later primary view, unless a request
            may have changed it again, or a table has begun empty or was loaded from a file.

In doubt the rule demands nothing. So a request without a known result may take effect at any later time.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from dlm.table.table import Table
from tests.lab.locks.table_watch import Entered
from vsync.testing.evs_views import Violation
from vsync.types.views import NO_RING, RingId

_WORDS = ("fencing", "recovery", "lock_delay_ms")  #: not ``answer``, which a setting of the cluster can change too


@dataclass(slots=True)
class _Change:
    space: str
    wanted: dict[str, Any]  #: by option; a release has ``None`` for all
    contested: set[str]  #: options for which a concurrent request wanted another value


class ConfirmedOptions:
    """OPTION."""

    def __init__(self) -> None:
        self._open: dict[tuple[int, int], _Change] = {}  # by session and request
        self._confirmed: dict[tuple[str, str], tuple[Any, RingId]] = {}  # by lockspace and option: value and view
        self._began_in = NO_RING  # the last view with a table that did not continue

    def asked(self, session: int, rid: int, verb: str, args: Mapping[str, Any]) -> None:
        """A client has sent a request, whose arguments may be wrong in any way."""
        if verb not in ("space_set", "space_release"):
            return
        wanted = {word: args[word] for word in _WORDS if word in args}
        change = _Change(str(args.get("space", "default")), wanted, set())
        if verb == "space_release":
            change.wanted = dict.fromkeys(_WORDS)
        for word, value in change.wanted.items():
            if self._confirmed.get((change.space, word), (value,))[0] != value:
                del self._confirmed[change.space, word]
            for other in self._open.values():
                if other.space == change.space and other.wanted.get(word, value) != value:
                    other.contested.add(word)
                    change.contested.add(word)
        self._open[session, rid or -len(self._open) - 1] = change

    def answered(self, session: int, rid: int, ok: bool, data: Any, view: RingId) -> None:
        """A node whose table is in this view has sent a reply."""
        if (session, rid) not in self._open or (not ok and data["code"] == "lost"):
            return
        change = self._open.pop((session, rid))
        for word, value in change.wanted.items() if ok and view >= self._began_in else ():
            if value is not None and word not in change.contested:
                self._confirmed[change.space, word] = data[word], view

    def entered(self, seen: Entered) -> None:
        """A node has shown whether its table continues."""
        if seen.empty or seen.restored is not None:
            self._began_in = max(self._began_in, seen.view)
            self._confirmed = {key: known for key, known in self._confirmed.items() if known[1] >= seen.view}

    def check(self, node: int, table: Table) -> None:
        """A node has carried its table into a primary view. Raises ``Violation``."""
        for (name, word), (value, view) in self._confirmed.items():
            space = table.spaces.get(name)
            if table.ring > view and (space is None or space.row()[word] != value):
                text = f"node {node} lacks {word} = {value} of lockspace {name!r}, which was confirmed in {view}"
                raise Violation("OPTION", text)
