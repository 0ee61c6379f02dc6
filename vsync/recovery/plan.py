"""Decides what a recovery installs. Data that is intact is replaced only if the operator has named it.

A command may be repeated after programs have used what it has installed. So a counter that is not lost is never
lowered, and whatever else programs may have changed since an earlier run waits for the operator's choice.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from vsync.backup.file import FACTS, STATES
from vsync.errors import ConfigError
from vsync.monitoring.extension import FactKind
from vsync.recovery.ranking import best_of_fact, best_of_state, may_share_cluster
from vsync.recovery.sources import MEMBER, Found, Source, stored_facts
from vsync.services.states.extents import Extent

#: What becomes of an item.
KEEP, INSTALL, DELETED, UNDECIDED, INTACT = "keep", "install", "deleted", "undecided", "intact"


class Wishes(NamedTuple):
    """The options of ``vsync recover``."""

    use: Sequence[str] = ()
    states: Sequence[str] = ()
    counters: Sequence[str] = ()
    jobs: Sequence[str] = ()
    values: Mapping[str, int] = {}  #: of counters
    space: str = "default"
    owner: int | None = None  #: of the counters in ``values``
    everything: bool = False
    as_is: bool = False


class Choice(NamedTuple):
    """What becomes of a state or of a row of the facts."""

    action: str
    holders: list[Source]  #: all sources that have it
    source: Source | None = None  #: the chosen one, unless the operator has given the value


@dataclass
class Plan:
    """The choices omit what only the disks have, unless it is a lost state."""

    found: Found
    states: dict[str, Choice] = field(default_factory=dict)
    facts: dict[bytes, Choice] = field(default_factory=dict)
    rows: dict[bytes, bytes] = field(default_factory=dict)  #: the facts to install
    limits: dict[str, int] = field(default_factory=dict)  #: The limits of states rise to these values.
    unread: list[str] = field(default_factory=list)  #: sources of a lost store that were not read, for people

    @property
    def undecided(self) -> int:
        """How many items wait for the operator's choice."""
        return sum(each.action == UNDECIDED for each in (*self.states.values(), *self.facts.values()))

    @property
    def has_work(self) -> bool:
        """False if carrying it out would change nothing."""
        return bool(self.found.losses or self.rows or any(each.action == INSTALL for each in self.states.values()))

    def seen(self, name: str) -> list[Extent]:
        """Return the copies that members may give up. That of a rejected member is in no file, so it stays."""
        choice = self.states[name]
        copies = [each.states[name] for each in choice.holders if each.kind != MEMBER or each is choice.source]
        places = {each.generation: each.place for each in reversed(copies) if each.place}  # stores know best
        return [
            each.extent._replace(generation=place)
            for each in copies
            if (place := places.get(each.generation)) and each.extent is not None
        ]

    def access(self, name: str) -> tuple[int, int, int] | None:
        """Return the owner, group and permissions of a state to install. A member or an old export tells none."""
        choice = self.states[name]
        assert choice.source is not None
        own, copies = choice.source.states[name], [each.states[name] for each in choice.holders]
        ranked = own, *(each for each in copies if each.generation == own.generation), *copies
        return next((each.access for each in ranked if each.access), None)


def make_plan(found: Found, wishes: Wishes) -> Plan:
    """Raises ``ConfigError`` if a wish cannot be met."""
    if found.is_older and not wishes.as_is and any(found.losses or each.is_named for each in found.others):
        raise ConfigError(
            "this daemon is too old to compare its disks with other sources; run the command on an upgraded node, "
            "or accept the disks with --as-is"
        )
    planner = _Planner(found, wishes)
    planner.choose_states()
    if found.has_facts:
        try:
            planner.choose_facts()
        except ValueError as error:
            raise ConfigError(str(error)) from None
    elif wishes.counters or wishes.jobs or wishes.values:
        raise ConfigError("this node runs no lock service, so it has no counters or job records")
    return planner.plan


class _Planner:
    def __init__(self, found: Found, wishes: Wishes) -> None:
        self._found, self._disks, self._wishes = found, found.disks, wishes
        self._others = [] if wishes.as_is else found.others
        self._all = [found.disks, *self._others]
        files = [each for each in self._others if each.kind != MEMBER]
        self._files = [each for each in files if each.is_named] or files  # the sources for what is intact
        self._preferred: list[Source] = []
        self._forced: dict[str, Source] = {}  # by the name of a state
        for text in wishes.use:
            self._parse_use(text)
        unread = [text for store, text in found.unread if store in found.losses and not wishes.as_is]
        self.plan = Plan(found, unread=unread)

    def _parse_use(self, text: str) -> None:
        for source in self._all:
            name = text.removesuffix(f"={source.label}")
            if text == source.label:
                self._preferred.append(source)
                return
            if name != text and name in source.states:
                self._forced[name] = source
                return
        labels = ", ".join(source.label for source in self._all)
        raise ConfigError(f"--use {text} names no source, or a state that it lacks; the sources are {labels}")

    def _is_of_this_cluster(self, source: Source) -> bool:
        """A cluster that has lost all disks has a new id, so ``--all`` compares only the names."""
        own, other = (each.cluster.rpartition("/")[0] or each.cluster for each in (self._disks, source))
        return may_share_cluster(source, self._disks) or (self._wishes.everything and own == other)

    def _choice(self, holders: list[Source], best: list[Source], are_equal: bool, is_named: bool) -> Choice:
        if not best:
            return Choice(DELETED, holders)
        obvious = [each for each in best if are_equal and (is_named or self._is_of_this_cluster(each))]
        source = next((each for each in (*obvious, *self._preferred) if each in best), None)
        return Choice(UNDECIDED if source is None else KEEP if source is self._disks else INSTALL, holders, source)

    # -- states

    def choose_states(self) -> None:
        names = {name for source in self._others for name in source.states}
        for name in sorted({*names, *self._found.lost_states, *self._wishes.states, *self._forced}):
            self.plan.states[name] = choice = self._choose_state(name)
            if choice.action == INSTALL and (STATES in self._found.losses or self._wishes.everything):
                self._take_limits(choice)

    def _take_limits(self, choice: Choice) -> None:
        """A state may fit only under the limits that it had. Those that an operator has set here stay."""
        if choice.source is not None and self._found.catalog.limits is None:
            for key, value in choice.source.limits.items():
                self.plan.limits[key] = max(value, self.plan.limits.get(key, 0))

    def _choose_state(self, name: str) -> Choice:
        holders = [source for source in self._all if name in source.states]
        is_named = name in self._wishes.states
        if self._found.is_lost(name):
            sources = self._all
        elif is_named or (self._wishes.everything and any(name in each.states for each in self._files)):
            sources = [*self._files, *(each for each in holders if each.kind == MEMBER)]
        elif name in self._forced and not self._found.losses:  # else an earlier run may have installed it
            raise ConfigError(f"the state {name!r} is not lost; to replace it, add --state {name}")
        else:
            return Choice(INTACT, holders)
        best = [self._forced[name]] if name in self._forced else best_of_state(name, sources, not is_named)
        if is_named and not best:
            raise ConfigError(f"no source has the state {name!r}; name a backup or an export with --from")
        if len(best) > 1:  # of equal copies only the first is among them, which must be the preferred one
            best = best_of_state(
                name, [*(each for each in self._preferred if each in sources), *sources], not is_named
            )
        if name not in self._forced and self._may_undo_writes(name, best, is_named):
            best = [self._disks, *best]
        return self._choice(holders, best, len(best) == 1, is_named or name in self._forced)

    def _may_undo_writes(self, name: str, best: list[Source], is_named: bool) -> bool:
        """True if the state is in use, and was not named, or may be what an earlier run has installed."""
        own = self._disks.states.get(name)
        if own is None or not own.last_entry or not best or self._found.is_lost(name):
            return False
        return not is_named or (
            own.is_resumed and all(each.states[name].generation != own.generation for each in best)
        )

    # -- facts

    def choose_facts(self) -> None:
        facts, wishes, disks = stored_facts(), self._wishes, self._disks.facts
        kinds: dict[FactKind, Sequence[str]] = {"counter": wishes.counters, "job": wishes.jobs}
        named = {facts.key_for(kind, name, wishes.space): (kind, name) for kind in kinds for name in kinds[kind]}
        for key, (kind, name) in named.items():
            if not any(
                key in source.facts for source in (self._all if FACTS in self._found.losses else self._files)
            ):
                raise ConfigError(f"no source has the {kind} {name!r} in the lockspace {wishes.space!r}")
        space = facts.key_for("lockspace", wishes.space)
        wanted = {*named, *([space] if (named or wishes.values) and space not in disks else ())}
        for key in sorted({key for source in self._others for key in source.facts}):
            self.plan.facts[key] = choice = self._choose_fact(key, key in wanted)
            if choice.action == INSTALL and choice.source is not None:
                self.plan.rows[key] = choice.source.facts[key]
        for name, value in wishes.values.items():
            self._set_counter(facts.key_for("counter", name, wishes.space), name, value)

    def _choose_fact(self, key: bytes, is_named: bool) -> Choice:
        holders = [source for source in self._all if key in source.facts]
        if FACTS in self._found.losses:
            sources = self._all
        elif (is_named or self._wishes.everything) and any(key in each.facts for each in self._files):
            sources = self._files
        else:
            return Choice(INTACT, holders)
        best = best_of_fact(key, sources, not is_named)
        # Even an empty cluster has the default lockspace, so that row shows no use.
        is_used = key in self._disks.facts and key != stored_facts().key_for("lockspace", "default")
        if best and FACTS not in self._found.losses and is_used:
            if (value := _count(key, self._disks.facts[key])) is None:
                best = [self._disks, *best]
            else:
                best = [each for each in best if _is_above(_count(key, each.facts[key]), value)] or [self._disks]
        choice = self._choice(holders, best, len({source.facts[key] for source in best}) == 1, is_named)
        is_same = choice.source is not None and choice.source.facts[key] == self._disks.facts.get(key)
        return choice._replace(action=KEEP) if is_same else choice

    def _set_counter(self, key: bytes, name: str, value: int) -> None:
        facts, owner = stored_facts(), self._wishes.owner
        holders = [source for source in self._all if key in source.facts]
        existing = self.plan.rows.get(key) or (holders[0].facts[key] if holders else None)
        if existing is None and owner is None:
            raise ConfigError(f"no source has the counter {name!r}; to create it, name its user with --owner")
        counts = [_count(key, each.facts[key]) for each in holders]
        row = facts.counter_row(
            key, max([value, *(each for each in counts if each is not None)]), existing, owner or 0
        )
        self.plan.rows[key] = row if owner is None else facts.with_owner(key, row, owner)
        self.plan.facts[key] = Choice(INSTALL, holders)
        if self.plan.rows[key] == self._disks.facts.get(key):
            del self.plan.rows[key]
            self.plan.facts[key] = Choice(KEEP, holders, self._disks)


def _count(key: bytes, row: bytes) -> int | None:
    """Return the value of a row, if that is a counter and has one."""
    item = next(stored_facts().describe({key: row}))
    with contextlib.suppress(ValueError):
        return int(item.value) if item.kind == "counter" else None
    return None


def _is_above(count: int | None, other: int) -> bool:
    return count is not None and count > other
