"""The rule for nodes that are about to lose their quorum to a stop.

PAUSE  Once a node has logged its pause, and until its next primary view, it grants no new lock, which might not be
       kept in time, and its programs take none from their caches. Nor does it send a remote client to another
       node, which would not serve it for long.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from tests.lab.locks.programs.plugin import Programs
from tests.lab.locks.programs.program import Program
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.testing.evs_views import Violation
from vsync.testing.observations import Noted, Viewed
from vsync.types.views import Member

_VERBS = ("lock", "lock_all", "move_turn")


class PauseRule(Plugin):
    """Sees only the log, the views, and what programs ask for and get."""

    def __init__(self, world: Programs) -> None:
        world.on_reuse.append(self._reused)
        self._paused: set[Member] = set()
        self._verbs: dict[tuple[Member, int, int], str] = {}  #: by process, session and unanswered request

    def begin(self, cluster: SimCluster) -> None:
        """Start watching."""
        cluster.trace.subscribe(Noted, self._noted)
        cluster.trace.subscribe(Viewed, self._viewed)

    def _noted(self, event: Noted) -> None:
        if event.name == "dlm.paused":
            self._paused.add(event.who)

    def _viewed(self, event: Viewed) -> None:
        if event.view.primary and not event.view.transitional:
            self._paused.discard(event.who)

    def _reused(self, program: Program) -> None:
        if program.node is not None and program.node.me in self._paused:
            raise Violation("PAUSE", f"{program} takes a lock from its cache although its node is paused")

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """Note the requests that must not succeed during a pause."""
        if service == "dlm" and verb in _VERBS:
            self._verbs[node.me, session, rid] = verb

    def reply(self, node: SimNode, session: int, rid: int, ok: bool, data: Any) -> None:
        """Check the rule."""
        verb = self._verbs.pop((node.me, session, rid), None)
        if verb and ok and node.me in self._paused:
            raise Violation("PAUSE", f"node {node.id} is paused, but the {verb} of session {session} succeeds")
