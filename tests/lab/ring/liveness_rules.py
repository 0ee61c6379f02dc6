"""EVS-E27: the number of view changes is bounded, as nodes that never agree change views without end.

A *disturbance* is what happens to a node or a link: a process starts, ends, stops or continues, a link is cut or
repaired, a silence begins or ends, a transport reports a failure that is none. Each may cost a node one view, at
once or a token timeout later. When all links work again, the other nodes may come back one by one
(``views_to_merge``).
"""

from __future__ import annotations

from collections import deque

from vsync.testing.evs_views import Violation
from vsync.testing.observations import Viewed
from vsync.types.timing import Timing


def views_to_merge(nodes: int) -> int:
    """Return how many regular views a node may have after the last disturbance until all nodes are in one ring.

    One is for the change that was under way. Each other node takes one to come back, and one more if a node that
    held it for failed leaves it out again.
    """
    return 2 * nodes - 1


class LivenessRules:
    """Counts the view changes of each node in the last token timeout, and the disturbances in the last two."""

    def __init__(self, timing: Timing, nodes: int) -> None:
        self._least = views_to_merge(nodes)
        self.closest = (0, self._least)  #: views and their bound, when a node came closest to it
        self._window = timing.token
        self._recent: dict[int, deque[int]] = {}
        self._disturbances: deque[int] = deque()

    def grown(self, nodes: int) -> None:
        """The cluster has got another host, and has so many now."""
        self._least = max(self._least, views_to_merge(nodes))

    def disturbed(self, now: int) -> None:
        """Something has happened to a node or a link. Disturbances at the same moment count once."""
        if not self._disturbances or self._disturbances[-1] != now:
            self._disturbances.append(now)

    def on_viewed(self, event: Viewed) -> None:
        """Count regular views."""
        if event.view.transitional:
            return
        recent = self._recent.setdefault(event.who.node, deque())
        recent.append(event.time)
        while recent[0] < event.time - self._window:
            recent.popleft()
        while self._disturbances and self._disturbances[0] < event.time - 2 * self._window:
            self._disturbances.popleft()
        bound = self._least + len(self._disturbances)
        if len(recent) * self.closest[1] > self.closest[0] * bound:
            self.closest = (len(recent), bound)
        if len(recent) > bound:
            text = f"{len(recent)} views within {self._window / 1000:g} ms, more than {bound}"
            after = f"after {len(self._disturbances)} disturbances"
            raise Violation("EVS-E27", f"node {event.who.node} has installed {text} {after}")
