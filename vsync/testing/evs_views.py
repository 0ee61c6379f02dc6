"""EVS-E3 and E5 to E11: what must hold of views.

These rules look at the trace alone and ask no engine, so they are a second opinion.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field

from vsync.testing.observations import Crashed, Started, Viewed, node
from vsync.types.views import NO_RING, Member, RingId, View


@dataclass(slots=True)
class _Process:
    """What one process has been given so far."""

    regular: View | None = None
    transitional: View | None = None  #: set between a transitional view and its regular one

    @property
    def ring(self) -> RingId:
        """The ring that the process comes from."""
        return self.regular.id if self.regular else NO_RING


@dataclass(slots=True)
class _Configuration:
    """What is known about one view id, from the member that saw it first."""

    first: Member
    members: tuple[Member, ...]
    primary: bool
    entries: object = None
    #: who installed it, the ring it came from, and its transitional members
    came_from: dict[Member, tuple[RingId, tuple[Member, ...]]] = field(default_factory=dict)


class ViewRules:
    """Checks a trace. Raises ``Violation`` at the first event that breaks a rule."""

    def __init__(self) -> None:
        self.processes: dict[Member, _Process] = {}
        self.configurations: dict[RingId, _Configuration] = {}
        self._transitional: dict[tuple[RingId, RingId], tuple[Member, tuple[Member, ...]]] = {}
        #: Names the disk of a process. A node has one, unless its replacement may run beside it.
        self.disk_of: Callable[[Member], Hashable] = lambda who: who.node
        self._highest: dict[Hashable, RingId] = {}  # by disk: the last regular id of all its processes

    def on_started(self, event: Started) -> None:
        """A process begins without any configuration; a lost disk also loses the order of ids."""
        self.processes[event.who] = _Process()
        if not event.kept:
            self._highest.pop(self.disk_of(event.who), None)

    def on_crashed(self, event: Crashed) -> None:
        """A dead process has no configuration."""
        self.processes.pop(event.who, None)

    def on_viewed(self, event: Viewed) -> None:
        """Check one view of one process."""
        who, view = event.who, event.view
        process = self.processes.get(who)
        if process is None:
            raise Violation("EVS-E3", f"{node(who)} is given {_v(view)} while it does not run")
        if who not in view.members:
            raise Violation("EVS-E5", f"{node(who)} is given {_v(view)} without itself in it")
        self._check_identity(who, view)
        highest = self._highest.get(self.disk_of(who), NO_RING)
        if view.id <= highest:
            raise Violation("EVS-E7", f"{node(who)} is given {_v(view)} after {highest}: ids must grow")
        if view.previous != process.ring:
            text = f"{_v(view)} with previous {view.previous}, but comes from {process.ring}"
            raise Violation("EVS-E9", f"{node(who)} is given {text}")
        if view.transitional:
            self._transitional_view(who, process, view)
        else:
            self._regular_view(who, process, view)
            self._highest[self.disk_of(who)] = view.id

    def _check_identity(self, who: Member, view: View) -> None:
        """E6 and QUO-Q2: a view id has one list of members and one quorum result."""
        known = self.configurations.get(view.id)
        if known is None:
            members = () if view.transitional else view.members
            self.configurations[view.id] = _Configuration(who, members, view.primary)
            return
        if known.primary != view.primary:
            other = f"{node(known.first)} saw primary={known.primary}"
            raise Violation("QUO-Q2", f"{node(who)} sees {view.id} with primary={view.primary}, {other}")
        if view.transitional:
            return
        if not known.members:
            known.members, known.first = view.members, who
        elif known.members != view.members:
            other = f"{_m(known.members)} to {node(known.first)}"
            raise Violation("EVS-E6", f"id {view.id} means {_m(view.members)} to {node(who)} and {other}")

    def _transitional_view(self, who: Member, process: _Process, view: View) -> None:
        """E9: those that come from the same old ring into the same new one, told alike to all of them."""
        if process.transitional is not None:
            raise Violation("EVS-E8", f"{node(who)} is given two transitional views in a row: {_v(view)}")
        if process.regular is None:
            if view.members != (who,):
                raise Violation("EVS-E9", f"{node(who)} has just started, yet {_v(view)} has company")
        else:
            strangers = [m for m in view.members if m not in process.regular.members]
            if strangers:
                text = f"{_v(view)} holds {_m(strangers)} who were not in {_v(process.regular)}"
                raise Violation("EVS-E9", f"{node(who)}: {text}")
            key = (process.regular.id, view.id)
            first, members = self._transitional.setdefault(key, (who, view.members))
            if members != view.members:
                text = f"{node(who)} has transitional {_m(view.members)}, {node(first)} had {_m(members)}"
                raise Violation("EVS-E9", f"from {key[0]} to {key[1]}: {text}")
        process.transitional = view

    def _regular_view(self, who: Member, process: _Process, view: View) -> None:
        """E8..E11 at the end of a change."""
        together = process.transitional
        if together is not None and together.id != view.id:
            raise Violation("EVS-E8", f"{node(who)} is given {_v(view)} after a transitional view of {together.id}")
        if together is None and process.regular is not None:
            text = f"goes from {process.ring} to {_v(view)} with no transitional view"
            raise Violation("EVS-E8", f"{node(who)} {text}")
        stayed = together.members if together is not None else (who,)
        missing = [m for m in stayed if m not in view.members]
        if missing:
            raise Violation("EVS-E9", f"{node(who)}: {_m(missing)} of {_v(together or view)} not in {_v(view)}")
        self._check_deltas(who, process, view, stayed)
        self._check_entries(who, process, view)
        self._check_past(who, process, view, stayed)
        process.regular, process.transitional = view, None

    @staticmethod
    def _check_deltas(who: Member, process: _Process, view: View, stayed: tuple[Member, ...]) -> None:
        """E11: left = old - transitional, joined = new - transitional."""
        old = process.regular.members if process.regular else ()
        left = tuple(m for m in old if m not in stayed)
        joined = tuple(m for m in view.members if m not in stayed)
        if tuple(view.left) != left:
            raise Violation("EVS-E11", f"{node(who)}: {_v(view)} says left={_m(view.left)}, not {_m(left)}")
        if tuple(view.joined) != joined:
            raise Violation("EVS-E11", f"{node(who)}: {_v(view)} says joined={_m(view.joined)}, not {_m(joined)}")

    def _check_entries(self, who: Member, process: _Process, view: View) -> None:
        """E8: a view has one commit entry for each member, the same at all of them."""
        known = self.configurations[view.id]
        announced = {node: view.entries[node] for node in sorted(view.entries)}
        if tuple(announced) != view.nodes:
            raise Violation("EVS-E8", f"{node(who)}: {_v(view)} has entries of {sorted(announced)}")
        if known.entries is None:
            known.entries = announced
        elif known.entries != announced:
            raise Violation("EVS-E8", f"{node(who)} and {node(known.first)} have different entries in {_v(view)}")
        mine = announced[who.node]
        if mine.member != who or mine.old_ring != process.ring:
            text = f"says {node(mine.member)} from {mine.old_ring}, but it comes from {process.ring}"
            raise Violation("EVS-E9", f"{node(who)}: its entry in {_v(view)} {text}")

    def _check_past(self, who: Member, process: _Process, view: View, stayed: tuple[Member, ...]) -> None:
        """E9 and E10: same past, same transitional set; different past, disjoint ones."""
        known, previous = self.configurations[view.id], process.ring
        for other, (its_past, its_stayed) in known.came_from.items():
            same = its_past == previous and previous != NO_RING
            if same != (other in stayed) or same != (who in its_stayed):
                text = f"from {previous} with transitional {_m(stayed)}, but {node(other)} came from {its_past}"
                raise Violation("EVS-E10", f"into {view.id}: {node(who)} {text}")
        known.came_from[who] = (previous, stayed)


def _m(members: tuple[Member, ...] | list[Member]) -> str:
    return "{" + ",".join(f"{m.node}#{m.incarnation}" for m in members) + "}"


def _v(view: View) -> str:
    return f"{'transitional' if view.transitional else 'view'} {view.id} {_m(view.members)}"


# -- violation -------------------------------------------------------------------------------------------------
# The exception that a checker raises when a rule is broken.


class Violation(AssertionError):
    """``rule`` is an id that ``docs/design/rules.md`` defines, ``text`` says what was seen."""

    def __init__(self, rule: str, text: str) -> None:
        super().__init__(rule, text)
        self.rule = rule
        self.text = text

    def __str__(self) -> str:
        return f"{self.rule}: {self.text}"
