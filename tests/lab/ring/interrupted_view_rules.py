"""CHAIN-K7: all members of a primary view whose installation was interrupted treat it alike.

When a ring breaks during the installation, one member may have installed the view and worked in it. Then every
other member must install it, too, before any later view. Or one of them did not complete recovery: then no member
can have worked in the view, and no member that meets that one installs it. This is checked on the trace alone:

* If a member has stayed in a view for a while, no member of that view has a later one without it.
* Members that install a later view together have all come through the interrupted one, or none of them has.
  That leaves out a member without which a view in between has confirmed it: it was not there to object.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from vsync.testing.evs_views import Violation
from vsync.testing.observations import Viewed
from vsync.types.views import Member, RingId, View


@dataclass(slots=True)
class _Life:
    """What one process has installed."""

    views: dict[RingId, View] = field(default_factory=dict)  #: in their order
    since: int = 0  #: time of the last one
    #: primary views that it was given at that moment, the last one included
    through: list[View] = field(default_factory=list)


class InterruptedViewRules:
    """Checks which views each process installs."""

    def __init__(self) -> None:
        self._lives: dict[Member, _Life] = {}
        self._in_force: dict[Member, dict[RingId, None]] = {}  # by member: views that a member has worked in
        self._there: dict[RingId, dict[Member, list[View]]] = {}  # by view: who has it, and came through what

    def on_viewed(self, event: Viewed) -> None:
        """Check what a process leaves, and how it came to a view."""
        who, view = event.who, event.view
        life = self._lives.setdefault(who, _Life())
        if life.since < event.time and life.through:
            self._stayed(life.through[-1])
            life.through = []
        if view.transitional:
            return
        life.views[view.id] = view
        life.since = event.time
        for attempt in self._in_force.get(who, ()):
            self._must_have(who, attempt)
        self._compare(who, view, life.through)
        life.through = [*life.through, view] if view.primary else []

    def _stayed(self, view: View) -> None:
        """A member has worked in this view: each member that has a later one must have it as well, from now on."""
        for member in view.members:
            self._in_force.setdefault(member, {})[view.id] = None
            if member in self._lives:
                self._must_have(member, view.id)

    def _must_have(self, member: Member, attempt: RingId) -> None:
        views = self._lives[member].views
        last = next(reversed(views), attempt)
        if last > attempt and attempt not in views:
            text = f"is in {last} and never was in {attempt}, in which others were"
            raise Violation("CHAIN-K7", f"node {member.node} {text}")

    def _compare(self, who: Member, view: View, through: list[View]) -> None:
        there = self._there.setdefault(view.id, {})
        there[who] = through
        for member, passed in there.items():
            for index, attempt in enumerate(passed):
                for other in [one for one in attempt.members if all(one in v.members for v in passed[index:])]:
                    if other in there and attempt.id not in self._lives[other].views:
                        text = f"through {attempt.id}, and node {other.node}, a member of that, does not"
                        raise Violation("CHAIN-K7", f"node {member.node} comes to {view.id} {text}")
