"""Judges the results of a dictionary by a model: a plain ``dict`` that does what the programs have asked for.

The log proposes the order, so nothing has to be searched. The model never decodes a write. A write joins the
history when the first member applies it, which is after its call has begun. So if each call returns only after
that, with the model's result, the calls are linearizable.

DICT-COMMIT  A write has the model's result, and counts at most once. It never counts after an error that denies it.
DICT-READ    A read returns a state that was the newest at some moment of the call.
DICT-WATCH   The batches add up to a state that existed, never to an earlier one, and finally to the newest.
DICT-COPY    All members have the same log, the same results, and checkpoints that agree with the model.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from tests.lab.locks.dictionary.guards import Block, Guards
from tests.lab.ring.groups.histories import generation_order
from vsync.replicas.values import MISSING, Key, Prefix
from vsync.testing.evs_views import Violation

State = dict[Key, Any]
Moment = tuple[tuple[int, int], int]  #: the rank of a generation, and the number of one of its states
BEGINNING: Moment = (-1, 0), 0


def selected(state: Mapping[Key, Any], prefix: Prefix) -> State:
    """Return the entries with a prefix."""
    if prefix is None:
        return dict(state)
    return {key: value for key, value in state.items() if type(key) is type(prefix) and _begins(key, prefix)}


def _begins(key: Any, prefix: str | bytes) -> bool:
    return bool(key[: len(prefix)] == prefix)


def changed(state: Mapping[Key, Any], changes: Mapping[Key, Any]) -> State:
    """Return the state after these changes."""
    return {key: value for key, value in {**state, **changes}.items() if value is not MISSING}


@dataclass(eq=False)
class Request:
    """What one call asks for. The function of ``modify`` replaces ``expect`` and ``changes`` for each attempt."""

    name: str
    changes: State = field(default_factory=dict)
    expect: State = field(default_factory=dict)
    clears: tuple[Prefix, ...] = ()
    block: Block | None = None  #: that guards it, or that it enters
    is_claim: bool = False
    based_on: State = field(default_factory=dict)  #: what its block has read, to compute ``changes``
    writes: list[Write] = field(default_factory=list)  #: its attempts
    denial: str = ""  #: the outcome by which the program knows that none of them counts

    def __str__(self) -> str:
        return f"{self.name}({self.changes or self.clears or ''}, expect {self.expect}, in {self.block})"


class Write:
    """One attempt of a request."""

    def __init__(self, request: Request) -> None:
        self.request, self.changes, self.expect = request, request.changes, request.expect
        self.generations: set[str] = set()  #: whose logs have it. A recovery may take it into the next one
        self.is_refused = self.has_counted = False
        self.before: State = {}
        request.writes.append(self)


class _Generation:
    def __init__(self, base: int, state: State, inherited: int) -> None:
        self.states = [state]
        self.after = {base: state}  #: by index of the log
        self.entries: dict[int, tuple[Sequence[Write | None], Sequence[Any]]] = {}
        self.inherited = inherited  #: Up to this index, the log is from before the generation.


class History:
    """That of one dictionary. All methods raise ``Violation``."""

    def __init__(self, claims_kept: int) -> None:
        self.guards = Guards(claims_kept)
        self._generations: dict[str, _Generation] = {}

    # -- the log

    def loaded(self, generation: str, base: int, state: State, last: int) -> None:
        """A member has loaded the checkpoint after the entry ``base``, of a log that ends with ``last``."""
        if (known := self._generations.get(generation)) is None:
            if state and state not in [each for _, each in self._since(BEGINNING)]:
                raise Violation("DICT-COPY", f"the generation {generation} begins with {state}, which never was")
            self._generations[generation] = _Generation(base, state, last)
        elif state != known.after.get(base):
            raise Violation("DICT-COPY", f"the checkpoint at {base} has {state}, not {known.after.get(base)}")

    def applied(self, generation: str, index: int, writes: Sequence[Write | None], results: Sequence[Any]) -> None:
        """A member has applied an entry. ``None`` stands for the end of a block, which no call waits for."""
        known = self._generations[generation]
        if index in known.entries:
            if known.entries[index] != (writes, results):
                first = known.entries[index][1]
                raise Violation("DICT-COPY", f"the entry {index} has the results {results} and also {first}")
            return
        known.entries[index] = writes, results
        for write, result in zip(writes, results, strict=True):
            if write is not None:
                self._apply(generation, write, result, index <= known.inherited)
        known.after[index] = known.states[-1]

    def _apply(self, generation: str, write: Write, result: Any, is_inherited: bool) -> None:
        """Only a refusal is taken from the product, because the rules leave it some freedom."""
        request, states = write.request, self._generations[generation].states
        if generation in write.generations or (write.generations and not is_inherited):
            raise Violation("DICT-COMMIT", f"{request} is in the log twice")
        write.generations.add(generation)
        state = write.before = states[-1]
        if request.is_claim:
            assert request.block is not None
            self.guards.claimed(request.block, is_stored=not result)
            return
        write.is_refused = request.block is not None and result is None
        if request.block is not None and not is_inherited:
            self.guards.wrote(request.block, generation, write.is_refused)
        if write.is_refused or any(state.get(key, MISSING) != value for key, value in write.expect.items()):
            return
        if request.denial or any(each.has_counted for each in request.writes if each is not write):
            raise Violation("DICT-COMMIT", f"{request} counts after {request.denial or 'another attempt'}")
        write.has_counted = True
        changes = {key: MISSING for prefix in request.clears for key in selected(state, prefix)} | write.changes
        if not is_inherited:
            self.guards.updated(
                request.block, changes, [k for k, v in request.based_on.items() if state.get(k) != v]
            )
        states.append(changed(state, changes))

    # -- what the programs are told

    def confirmed(self, request: Request) -> Write:
        """A call says that it has made its changes."""
        if not (request.writes and request.writes[-1].has_counted):
            raise Violation("DICT-COMMIT", f"{request} is confirmed, but has not counted")
        return request.writes[-1]

    def conflicted(self, request: Request) -> None:
        """A call says that its condition was not met."""
        if not (request.writes and request.writes[-1].generations) or request.writes[-1].is_refused:
            raise Violation("DICT-COMMIT", f"{request} returns False, but nobody has looked at its condition")
        self.denied(request, "the result False")

    def denied(self, request: Request, outcome: str) -> None:
        """A call says that it has changed nothing, and never will."""
        request.denial = outcome
        if any(each.has_counted for each in request.writes):
            raise Violation("DICT-COMMIT", f"{request} has counted in spite of {outcome}")

    def now(self) -> Moment:
        """Return the newest state that any member has had."""
        moments = [(generation_order(name), len(each.states) - 1) for name, each in self._generations.items()]
        return max(moments, default=BEGINNING)

    def newest(self) -> State:
        """Return the entries of that state."""
        return next((state for _, state in self._since(self.now())), {})

    def read(self, began: Moment, prefix: Prefix, found: State) -> None:
        """A call has returned the entries with a prefix."""
        if self._find(began, prefix, found) is None:
            raise Violation("DICT-READ", f"a read of {prefix!r} returns {found}; the newest is {self.newest()}")
        if prefix is not None and list(found) != sorted(found):
            raise Violation("DICT-READ", f"the keys {list(found)} are not sorted")

    def read_key(self, began: Moment, key: Key, value: Any) -> None:
        """A call has found this value."""
        if all(state.get(key, MISSING) != value for _, state in self._since(began)):
            raise Violation("DICT-READ", f"a read of {key!r} returns {value}; the newest is {self.newest()}")

    def watched(self, since: Moment, prefix: Prefix, total: State) -> Moment:
        """The batches of a watch add up to ``total``. Return the earliest moment that explains it."""
        if (moment := self._find(since, prefix, total)) is None:
            states = [selected(state, prefix) for _, state in self._since(since)]
            raise Violation("DICT-WATCH", f"a watch of {prefix!r} has {total}, which is none of {states[:20]}")
        return moment

    def _find(self, since: Moment, prefix: Prefix, found: State) -> Moment | None:
        return next((moment for moment, state in self._since(since) if selected(state, prefix) == found), None)

    def _since(self, since: Moment) -> Iterator[tuple[Moment, State]]:
        for name in sorted(self._generations, key=generation_order):
            rank, states = generation_order(name), self._generations[name].states
            if rank >= since[0]:
                for number in range(since[1] if rank == since[0] else 0, len(states)):
                    yield (rank, number), states[number]
