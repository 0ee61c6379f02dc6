"""``vsync record replay FILE…``: run again what the flight recorder kept of live nodes.

For each file, an engine is restored from the first checkpoint and given the recorded inputs. It must do what the
live one did: its outputs are compared with the recorded digests, and its state with the later checkpoints. Then the
nodes are checked by the rules of the simulator that hold for a recording which begins in the middle: all rules for
views, and EVS-E13, E16 and E19 for messages. The timeline merges the nodes by time.

Nothing in a recording is executed, but it has messages in the clear.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NoReturn
from zlib import crc32

import vsync
from vsync.core import flight_recorder as recorder
from vsync.core.commit_entry import decode_payload
from vsync.core.flight_recorder import Recording
from vsync.errors import Backpressure, MessageTooLarge, RecordingError
from vsync.helpers.files import MAX_RECORDING_MIB, read_file
from vsync.helpers.text_table import say
from vsync.quorum import policy as quorum
from vsync.ring import Deliver, Install, LogEvent
from vsync.ring import checkpoint as snapshot
from vsync.ring.outputs import Configuration
from vsync.testing.evs_views import ViewRules, Violation
from vsync.testing.observations import Delivered, Event, Noted, Started, Viewed
from vsync.types.node_list import NodeList
from vsync.types.views import NO_RING, Member, QuorumResult, RingId, View, position

_NAMES = {kind: name for name, kind in recorder.INPUTS.items()}


class Divergence(Exception):
    """The engine did not repeat what it did live: it is not deterministic, or another release made the file."""


@dataclass(slots=True)
class Rerun:
    """One node's recording, run again. Times of events are the node's own clock."""

    me: Member
    name: str
    offset: int  #: µs to add to a time to get wall-clock time
    members: tuple[Member, ...] = ()  #: of the ring that the first checkpoint was in
    ring: RingId = NO_RING
    delivered: int = 0  #: packets of that ring that the first checkpoint had delivered
    inputs: int = 0
    checkpoints: int = 0
    failure: str = ""  #: the exception that the engine raised, if it did, at the end as it did live
    events: list[Event] = field(default_factory=list)


def rerun(recording: Recording, where: str) -> Rerun:
    """Run a recording again. Raises ``Divergence``, or ``RecordingError`` if this release cannot replay it."""
    try:
        return _Runner(recording, where).run()
    except (Divergence, RecordingError):
        raise
    except Exception as e:  # not of the engine: what that raises is part of the result
        raise RecordingError(f"{where}: has a record of an unknown form: {e!r}") from e


class _Runner:
    def __init__(self, recording: Recording, where: str) -> None:
        self.where = where
        self.writer = recording.writer
        self.records = recording.records
        self.at = 0  # index of the record that is being run
        self.announced = 0  # index of the last announcement that was used
        self.now = 0
        head = recording.head
        me = Member(head["node"], head["incarnation"])
        self.result = Rerun(me, head["name"], head.get("wall_us", 0) - head.get("boot_us", 0))
        try:
            state = snapshot.decode(self.records[0][1])
            self.engine = snapshot.restore(state, recording.config, self._payload, decode_payload)
            if not recording.has_first_config:
                self.engine.update_settings()
        except (ValueError, TypeError, KeyError) as e:
            raise RecordingError(f"{where}: this release cannot replay it, {recording.writer} can: {e}") from e
        ring = self.engine.ring
        self.result.members, self.result.ring, self.result.delivered = ring.members, ring.id, ring.delivered

    def run(self) -> Rerun:
        last = len(self.records) - 1
        for self.at in range(1, last + 1):
            record = self.records[self.at]
            kind = record[0]
            if kind in _NAMES:
                self._input(record)
            elif kind == recorder.OUT:
                self._compare(self.engine.take_outputs(), record)
            elif kind == recorder.CHECKPOINT:
                self._check_state(record)
            elif kind == recorder.NOTE:
                self.result.events.append(Noted(self.result.me, record[2], record[3], time=record[1]))
        return self.result

    def _input(self, record: tuple[Any, ...]) -> None:
        self.now, arguments = record[1], record[2:]
        self.result.inputs += 1
        method = getattr(self.engine, _NAMES[record[0]])
        try:
            if record[0] in (recorder.RECEIVE, recorder.SUBMIT):
                method(arguments[0], self.now, *arguments[1:])
            elif record[0] == recorder.PRIMARY:
                *known, packed = arguments[1:]
                method(RingId(*arguments[0]), *known, packed and NodeList.unpack(packed), self.now)
            elif record[0] == recorder.NON_PRIMARY:
                method(RingId(*arguments[0]), *arguments[1:], self.now)
            elif record[0] == recorder.NODE_LIST:
                method(NodeList.unpack(arguments[0]), self.now)
            else:
                method(*arguments, self.now)
        except (Backpressure, MessageTooLarge):
            pass  # refused, as it was live
        except Exception as e:  # noqa: BLE001 - what it raised live it raises again: the end of the recording
            self.result.failure = f"{type(e).__name__}: {e}"

    def _payload(self, *case: Any) -> bytes:
        """Return what the layers above announced during this input: the records behind it say so."""
        self.announced = max(self.at, self.announced) + 1
        if self.announced >= len(self.records) or self.records[self.announced][0] != recorder.UPPER:
            self._diverge("the engine asks for the announcements, live it did not")
        raw: bytes = self.records[self.announced][1]
        return raw

    def _compare(self, made: Sequence[Any], record: tuple[Any, ...]) -> None:
        if (len(made), recorder.digest(made)) != (record[1], record[2]):
            shown = "; ".join(str(output)[:120] for output in made) or "nothing"
            self._diverge(f"{record[1]} outputs with digest {record[2]:08x} live, now {len(made)}: {shown}")
        for output in made:
            if isinstance(output, Install):
                self._view(output.configuration)
            elif isinstance(output, Deliver):
                self._deliver(output)
            elif isinstance(output, LogEvent):
                self.result.events.append(Noted(self.result.me, output.name, output.fields, time=self.now))

    def _check_state(self, record: tuple[Any, ...]) -> None:
        self.result.checkpoints += 1
        state = snapshot.encode(snapshot.capture(self.engine))
        if state != record[1]:
            differing = [str(a[0]) for a, b in zip(state[1], record[1][1], strict=False) if a != b]
            self._diverge(f"another state than the checkpoint there: {', '.join(differing) or 'attributes'}")

    def _view(self, c: Configuration) -> None:
        result = quorum.evaluate(c.entries)
        view = View(c.id, c.members, c.joined, c.left, result, c.transitional, c.reason, c.entries, c.previous)
        self.result.events.append(Viewed(self.result.me, view, time=self.now))

    def _deliver(self, packet: Deliver) -> None:
        for index, message in enumerate(packet.messages, packet.skipped):
            me, origin, place = self.result.me, packet.origin, position(packet.seq, index)
            event = Delivered(me, origin, origin, place, crc32(message), place, packet.installing, time=self.now)
            self.result.events.append(event)

    def _diverge(self, text: str) -> NoReturn:
        is_own = vsync.__version__ in self.writer.split()
        advice = "" if is_own else f"; replay it with {self.writer}"
        raise Divergence(f"{self.where}: input {self.result.inputs} at {self.now} µs: {text}{advice}")


# ---------------------------------------------------------------- judging


def check_rules(runs: Iterable[Rerun]) -> list[Violation]:
    """Check each node by itself, then the nodes against each other. Return at most one violation of each part."""
    found = []
    runs = list(runs)
    for part in (_check_views, _check_messages):
        try:
            part(runs)
        except Violation as violation:
            found.append(violation)
    return found


def _check_views(runs: Sequence[Rerun]) -> None:
    rules = ViewRules()
    for run in sorted(runs, key=lambda r: r.me):
        rules.on_started(Started(run.me, False))  # whether its disk was kept is not in the file: E7 within a life
        if run.ring.seq:
            rules.processes[run.me].regular = _view_before(run)
        for event in run.events:
            if isinstance(event, Viewed):
                rules.on_viewed(event)


def _view_before(run: Rerun) -> View:
    """Return the ring in which the recording begins, as far as the rules for views look at it."""
    return View(run.ring, run.members, (), (), QuorumResult(False), False, "before the recording", {})


@dataclass(slots=True)
class _Walk:
    """What one node delivered in one ring, and where it went from there."""

    who: Member
    since: int  #: positions from here on are known
    places: list[int] = field(default_factory=list)
    regular: int | None = None  #: how many of them before the transitional view
    next_ring: RingId | None = None


def _check_messages(runs: Sequence[Rerun]) -> None:
    held: dict[tuple[RingId, int], tuple[Delivered, Member]] = {}
    walks: dict[RingId, list[_Walk]] = {}
    for run in runs:
        for walk, ring in _walks(run, held):
            walks.setdefault(ring, []).append(walk)
    for ring, there in sorted(walks.items()):
        for walk in there[1:]:
            _compare_walks(ring, there[0], walk)


def _walks(run: Rerun, held: dict[tuple[RingId, int], tuple[Delivered, Member]]) -> list[tuple[_Walk, RingId]]:
    """Return each ring of a node, and check EVS-E19 on the way."""
    ring, walk = run.ring, _Walk(run.me, position(run.delivered + 1, 0))
    done = [(walk, ring)]
    for event in run.events:
        if isinstance(event, Delivered):
            known, other = held.setdefault((ring, event.position), (event, run.me))
            if (known.origin, known.digest) != (event.origin, event.digest):
                raise Violation("EVS-E19", f"{event.text()} at node {run.me.node}, {known.text()} at {other.node}")
            if walk.places and event.position <= walk.places[-1]:
                raise Violation("EVS-E19", f"node {run.me.node}: {event.text()} out of order")
            walk.places.append(event.position)
        elif isinstance(event, Viewed) and event.view.transitional:
            walk.regular = len(walk.places)
        elif isinstance(event, Viewed):
            walk.next_ring = ring = event.view.id
            walk = _Walk(run.me, 0)
            done.append((walk, ring))
    return done


def _compare_walks(ring: RingId, one: _Walk, other: _Walk) -> None:
    """EVS-E13 for members that leave a ring together, E16 for others."""
    since = max(one.since, other.since)
    if one.next_ring is not None and one.next_ring == other.next_ring:
        mine, theirs = ([p for p in walk.places if p >= since] for walk in (one, other))
        if mine != theirs:
            text = f"go from {ring} to {one.next_ring} together, but delivered not the same"
            raise Violation("EVS-E13", f"nodes {one.who.node} and {other.who.node} {text}")
    else:
        mine, theirs = ([p for p in walk.places[: walk.regular] if p >= since] for walk in (one, other))
        common = min(len(mine), len(theirs))
        if mine[:common] != theirs[:common]:
            text = f"delivered not the same in {ring}"
            raise Violation("EVS-E16", f"nodes {one.who.node} and {other.who.node} {text}")


# ---------------------------------------------------------------- the command


def replay_files(files: Sequence[str], lines: int) -> int:
    """Run the files again and print the timeline. Return 0 if all is as it was and no rule is broken, else 1.

    Raises ``RecordingError``.
    """
    runs: list[Rerun] = []
    for file in files:
        recording = Recording.read(_bytes(file), file)
        try:
            runs.append(rerun(recording, file))
        except Divergence as divergence:
            say(f"DIVERGED {divergence}")
            return 1
        say(_line(recording, runs[-1], file))
    for line in _story(runs, lines):
        say(line)
    broken = check_rules(runs)
    for violation in broken:
        say(f"BROKEN {violation}")
    if not broken:
        say("every output as it was live; no rule is broken")
    return 1 if broken else 0


def _bytes(file: str) -> bytes:
    try:
        return read_file(file, MAX_RECORDING_MIB)
    except OSError as e:
        raise RecordingError(f"{file}: cannot be read: {e.strerror}; specify a file from vsync record dump") from e


def _line(recording: Recording, run: Rerun, file: str) -> str:
    views = sum(isinstance(e, Viewed) and not e.view.transitional for e in run.events)
    messages = sum(isinstance(e, Delivered) for e in run.events)
    text = f"{file}: node {run.name} ({run.me.node}) of {recording.head['cluster']}, {run.inputs} inputs, "
    text += f"{run.checkpoints + 1} checkpoints, {messages} messages, {views} views"
    if "reason" in recording.head:
        text += f"; dumped: {recording.head['reason']}"
    return text + (f"; the engine raised {run.failure}" if run.failure else "")


def _story(runs: Sequence[Rerun], lines: int) -> list[str]:
    """All nodes in one column each, by wall-clock time in ms since the first event."""
    events = sorted(((e.time + run.offset, e) for run in runs for e in run.events), key=lambda pair: pair[0])
    for time, event in events:
        event.time = time - events[0][0]
    return timeline([event for _, event in events], max((run.me.node for run in runs), default=1), lines)


# -- timeline --------------------------------------------------------------------------------------------------
# Events as a table with one column per node.


def timeline(events: Sequence[Event], nodes: int, lines: int) -> list[str]:
    """Return the last ``lines`` lines of the table. Deliveries of one node in a row share a line."""
    rows = _rows(events)[-lines:]
    width = max(22, min(44, 180 // max(nodes, 1)))
    head = "time ms".rjust(11) + "  " + "".join(f"node {n}".ljust(width) for n in range(1, nodes + 1))
    indent = {node: " " * (width * (node - 1)) for _, node, _ in rows}
    return [head.rstrip(), *(f"{time / 1000:11.3f}  {indent[node]}{text}" for time, node, text in rows)]


def _rows(events: Sequence[Event]) -> list[tuple[int, int, str]]:
    """(time, node, text); what the nodes send and deliver between two other events is drawn together."""
    rows: list[tuple[int, int, str]] = []
    pending: dict[tuple[str, int], list[Event]] = {}

    def flush() -> None:
        for batch in pending.values():
            first, last = batch[0], batch[-1]
            text = first.text() if first is last else f"{first.text()} .. {last.text()} ({len(batch)})"
            rows.append((first.time, first.who.node, text))
        pending.clear()

    for event in events:
        if event.is_batched:
            pending.setdefault((type(event).__name__, event.who.node), []).append(event)
            continue
        flush()
        rows.append((event.time, event.who.node, event.text()))
    flush()
    return rows
