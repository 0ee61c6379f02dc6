"""An exhaustive model of the rules for kept locks: one name, one holder that moves, waiters everywhere.

It has the rules M1 to M11, what a saved table must do for them, and M23 to M26: a parked lock whose time is over
is only *overdue*, and a *late* reply to RESUME makes its handle valid again. A *light* lock has only a ticket.

Time passes in ticks, and every timer is a countdown. Any step may be late by any time; no timer is early. Session
``i`` of the holder is at node ``i``, and one more node has only a waiter. A node that is cut off keeps the rest of
its lease and its copy of the table, and may deliver its own messages to itself. A crash is a cut after which the
node does nothing.

A late reply needs proof that the lockspace has had ``answer = "stable"`` ever since the grant. Each node has a
*watermark* for that, which is not part of the table: the highest fencing token that had been issued when a
lockspace last became stable. It is copied with the table, and a node that gets none takes the highest token so far.

The holder runs the library's own rules (``dlm.client.session.core.states``). To remove one, the model gives them a
wrong fact.

The model takes the worst case where that saves states: members always have a whole lease, and the holder reads each
lease at once. It leaves out clock drift, several names, and how the ring agrees on a view.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Any, NamedTuple

from dlm.client.session.core import states
from dlm.protocol.modes import EX

__all__ = ["NEEDLESS_LOSS", "PROGRESS_RULES", "RULES", "TWO_HOLDERS", "VALID_AGAIN", "Bounds", "Model", "Result"]

RULES = {
    "keep_stable": "M1: KEEP is answered when all members have it",
    "failure_parks": "M2: the failure of its node parks a lock",
    "goodbye_parks": "M2: the goodbye of its node parks a lock",
    "end_parks": "M2: the end of its session parks a lock",
    "key_of_nobody": "M3: a parked lock has the key of no node",
    "end_by_key": "M3: the end of a former session does not touch a lock that has moved",
    "expiry_lease": "M4: expiry waits for a lease",
    "expiry_keep": "M4: expiry waits for the keep time",
    "expiry_move": "M4: EXPIRE names the move number of its parking",
    "expiry_ticket": "M4: EXPIRE names the ticket, as move numbers begin anew after a step back",
    "move_rises": "M5: a RESUME with a lower move number is refused",
    "resume_stable": "M6: RESUME is answered when all members have it",
    "resume_grace": "M6: RESUME is answered after the grace period",
    "one_source": "M7: no lease counts from a session that the holder has left",
    "no_farewell": "M7: the holder leaves a session without a farewell",
    "no_revival": "M8: without proof, the reply to RESUME counts only while the handle is valid",
    "break_waits": "M9: a break waits for the keep time",
    "break_parks": "M9: the end of the session does not shorten a break",
    "force_refused": "M9: a forced release is refused while there is a kept lock",
    "empty_waits": "M9: a table that begins empty waits for the keep time",
    "convert_stable": "M10: a conversion is answered when all members have it",
    "certain_mode": "M10: without the reply to a conversion the handle has the weaker mode",
    "handle_first": "M11: the handle gives up the keep time before the table does",
    "saves_received": "M17: a saved table includes the messages that its node has only received",
    "newest_only": "M19: a saved table does not continue after another table has granted",
    "restored_grace": "M20: a saved table waits for the grace period",
    "restored_timers": "M20: the timers of parked locks start when the table is loaded",
    "restored_wait": "M20: a saved table waits for the rest of the wait of an empty one",
    "late_stable": "late: a late reply counts only if the lockspace is stable",
    "late_watermark": "late: it counts only if the handle's fencing token is above the watermark",
    "watermark_copied": "late: a node that gets the table from a member or a file also gets the watermark",
    "watermark_unknown": "late: a node that gets no watermark, as from an old file, takes the highest token so far",
    "change_stable": "late: no grant is answered before all members have the options of its lockspace",
    "light_ordinary": "light: without a keep time, a handle ends with its session like an ordinary one",
    "light_grace": "light: the grace period covers the name of a lock that is parked without a keep time",
    "cut_grace": "light: a node that is cut off still waits for the rest of its grace period",
}
#: Without one of these, a lock is lost although nobody else has asked for it.
PROGRESS_RULES = {
    "late_counts": "a late reply counts if it has the proof",
    "lazy_expiry": "an overdue lock in a stable lockspace expires only for a request, or at the limit",
    "stop_saves": "the table is saved when all nodes stop",
    "watermark_saved": "the watermark is saved with the table",
}
TWO_HOLDERS, VALID_AGAIN = "two valid holders", "valid again after another holder"
NEEDLESS_LOSS = "the holder cannot get back a lock that nobody else has asked for"

FREE, PARKED = -2, -1  #: in place of the session that has the lock
MEMBER, CUT, GONE = range(3)  #: a node that is cut off is gone with the next view
NEVER = 99
FENCE = 1  #: the holder's fencing token
KEEP, UNKEEP, RESUME, UP, DOWN = "KEEP", "UNKEEP", "RESUME", "the conversion up", "the conversion down"
SEAL, LIGHT = "the seal of a break", "KEEP without a keep time"


class Message(NamedTuple):
    kind: str
    ticket: int = 0
    move: int = 0


class Node(NamedTuple):
    """A node, and the holder's session there."""

    state: int = MEMBER
    lease: int = 0  #: the rest, if it is no member
    frees_in: int = NEVER  #: then its own copy of the table may free the lock, if it is no member
    serves: bool = False  #: the session gets leases and replies
    unordered: tuple[Message, ...] = ()
    reply: str = ""  #: the kind of the request that it may answer
    has_proof: bool = False  #: that reply counts even if it is late
    has_handle: bool = False
    farewell: bool = False
    breaks_in: int = NEVER


class Table(NamedTuple):
    """The lock, as all members have it."""

    home: int = FREE
    ticket: int = 0  #: 0: it is not kept
    move: int = 0
    sealed: bool = False
    exclusive: bool = False
    expires_in: int = NEVER  #: 0: it is overdue
    light: bool = False  #: it has a ticket, but no keep time


class Space(NamedTuple):
    """The lockspace. A watermark is the lowest that any member has, which is the worst case."""

    stable: bool = False
    below_watermark: bool = False  #: the holder's fencing token is not above it
    changes: int = 0


class Holder(NamedTuple):
    session: int = 0  #: its latest one
    place: int = 0  #: the last one that has confirmed the lock
    rest: int = 0  #: of its last lease, plus the keep time
    kept: bool = False
    asked: str = ""
    ticket: int = 0  #: each KEEP has a new one
    move: int = 0
    exclusive: bool = False
    conversions: int = 0
    light: bool = False


class State(NamedTuple):
    nodes: tuple[Node, ...]
    table: Table
    holder: Holder
    former: Table = Table()  #: an earlier parking, whose timer still runs at a slow member
    grace: int = 0
    waiter: int = -1  #: how long the handle of a waiter is valid; -1: none was granted
    faults: int = 0
    space: Space = Space()
    outdated: Table | None = None  #: what a file may contain if a rule for saved tables is removed


Steps = Iterator[tuple[str, State]]


@dataclass(frozen=True)
class Bounds:
    """The times in ticks, and how often things happen at most."""

    lease: int = 2
    keep: int = 1
    moves: int = 1
    faults: int = 1
    keeps: int = 1  #: with more than one the holder steps back between them
    conversions: int = 0
    stable: bool = False  #: the lockspace at first
    changes: int = 0  #: of that option
    light: bool = False  #: a new ticket has no keep time; a second KEEP can add it


class Result(NamedTuple):
    states: int
    broken: str  #: empty if the model is safe
    run: list[str]  #: a shortest one that leads there
    survived: set[tuple[int, int, bool]]  #: session, ticket and mode of holders that were valid and kept


def _with_node(state: State, index: int, /, **fields: Any) -> State:
    nodes = state.nodes
    return State((*nodes[:index], nodes[index]._replace(**fields), *nodes[index + 1 :]), *state[1:])


def _with_holder(state: State, **fields: Any) -> State:
    return State(state.nodes, state.table, state.holder._replace(**fields), *state[3:])


def _with_table(state: State, **fields: Any) -> State:
    return State(state.nodes, state.table._replace(**fields), *state[2:])


def _freed(state: State) -> State:
    return State(state.nodes, Table(), state.holder, Table(), *state[4:])


def _restarted(state: State) -> State:
    """The members are new processes. A node that was cut off may still run."""
    nodes = tuple(Node() if node.state == MEMBER else node._replace(state=GONE) for node in state.nodes)
    return state._replace(nodes=nodes, former=Table(), faults=state.faults + 1)


def _less(ticks: int) -> int:
    return ticks - 1 if 0 < ticks < NEVER else ticks


class Model:
    """All rules, or all but one."""

    def __init__(self, bounds: Bounds, without: str = "") -> None:
        assert not without or without in RULES or without in PROGRESS_RULES
        self.bounds, self.without = bounds, without

    def search(self) -> Result:
        """Visit all states, breadth first, until one breaks a promise."""
        first = self._first()
        came: dict[State, tuple[State, str] | None] = {first: None}
        queue, survived = deque([first]), set()
        while queue:
            state = queue.popleft()
            if self._valid(state) and state.waiter >= 0:
                return Result(len(came), TWO_HOLDERS if state.waiter else VALID_AGAIN, _run(came, state), survived)
            if self._valid(state) and state.holder.kept:
                survived.add((state.holder.place, state.holder.ticket, state.holder.exclusive))
            for step, after in self._steps(state):
                if (after := self._renewed(after)) not in came and not self._lost(after):
                    came[after] = state, step
                    queue.append(after)
        return Result(len(came), "", [], survived)

    def search_losses(self) -> Result:
        """Visit all states that need no excuse. While the holder has a move left, it must have a way back."""
        first = self._first()
        came: dict[State, tuple[State, str] | None] = {first: None}
        queue, sources = deque([first]), defaultdict(list)
        while queue:
            state = queue.popleft()
            for step, after in self._steps_without_excuse(state):
                sources[after := self._renewed(after)].append(state)
                if after not in came:
                    came[after] = state, step
                    queue.append(after)
        back = set(filter(self._is_at_home, came))
        survived = {(each.holder.place, each.holder.ticket, each.holder.exclusive) for each in back}
        queue.extend(back)
        while queue:
            found = set(sources[queue.popleft()]) - back
            back |= found
            queue.extend(found)
        for state in came:
            if state.holder.kept and state.holder.session < self.bounds.moves and state not in back:
                return Result(len(came), NEEDLESS_LOSS, _run(came, state), survived)
        return Result(len(came), "", [], survived)

    def _first(self) -> State:
        nodes = Node(serves=True, has_handle=True), *[Node()] * (self.bounds.moves + 1)
        return self._renewed(State(nodes, Table(home=0), Holder(), space=Space(self.bounds.stable)))

    def _is_at_home(self, state: State) -> bool:
        holder, node = state.holder, state.nodes[state.holder.session]
        is_served = state.table.home == holder.place == holder.session and node.state == MEMBER and node.serves
        return is_served and self._valid(state)

    def _obeys(self, rule: str) -> bool:
        return rule != self.without

    def _steps(self, state: State) -> Steps:
        for step, after in chain(self._steps_without_excuse(state), self._excuses(state)):
            if not self._obeys("saves_received") and step.endswith("is ordered"):
                after = after._replace(outdated=state.table)
            yield step, after

    def _steps_without_excuse(self, state: State) -> Steps:
        yield "a tick passes", self._tick(state)
        yield from self._replies(state)
        yield from self._requests(state)
        if not (state.space.stable and self._obeys("lazy_expiry")):
            yield from self._expiries(state, "EXPIRE")
        for index in (*range(state.holder.session + 1), self.bounds.moves + 1):
            if state.nodes[index].state != MEMBER:
                yield from self._outsider_steps(state, index)
                continue
            yield from self._member_steps(state, index)
            if state.faults < self.bounds.faults:
                yield from self._faults(state._replace(faults=state.faults + 1), index)
        if state.faults < self.bounds.faults:
            yield "all nodes stop, and the saved table continues", self._restored(state)

    def _excuses(self, state: State) -> Steps:
        """What may cost the holder its lock: rivals, breaks, the loss of the table, and the loss of the proof."""
        yield from self._table_steps(state)
        yield from self._space_steps(state)
        if state.space.stable:  # the limit can send the same message without a request
            yield from self._expiries(state, "EXPIRE before a request")
        for index, node in enumerate(state.nodes):
            if node.lease and not node.frees_in and state.waiter < node.lease:
                yield f"node {index} frees the lock in its copy, for its waiter", state._replace(waiter=node.lease)
        if state.faults < self.bounds.faults:
            yield from self._breaks(state._replace(faults=state.faults + 1))
            grace = self.bounds.lease + self.bounds.keep * self._obeys("empty_waits")
            outdated = None if self._obeys("newest_only") else state.table
            yield "the table begins empty", _freed(_restarted(state))._replace(grace=grace, outdated=outdated)

    def _tick(self, state: State) -> State:
        def older(node: Node) -> Node:
            if node.state == MEMBER:
                return node if node.breaks_in == NEVER else node._replace(breaks_in=_less(node.breaks_in))
            if node.lease <= 1:  # without a lease it grants nothing, but a reply may still be read
                return Node(node.state, serves=node.serves, reply=node.reply, has_proof=node.has_proof)
            return node._replace(lease=node.lease - 1, frees_in=_less(node.frees_in))

        table, former = (each._replace(expires_in=_less(each.expires_in)) for each in (state.table, state.former))
        holder = state.holder._replace(rest=_less(state.holder.rest))
        nodes = tuple(map(older, state.nodes))
        return State(nodes, table, holder, former, _less(state.grace), _less(state.waiter), *state[6:])

    # -- the holder

    def _valid(self, state: State) -> bool:
        """An ordinary handle ends with its session: a node lets that last as long as its lease."""
        holder = state.holder
        outlasts_session = holder.kept and not self._obeys("light_ordinary")
        over = None if state.nodes[holder.place].serves or outlasts_session else states.DAEMON_GONE
        lease = 0, holder.rest - self.bounds.keep  # the time is always 0, and so is the generation
        kept_until = holder.rest if holder.kept and not holder.light else None
        return states.validity(0, lease, 0, over, False, 0, holder.kept, kept_until) is None

    def _lost(self, state: State) -> bool:
        """True if the handle can never be valid again, so that nothing that follows matters."""
        holder, node = state.holder, state.nodes[state.holder.session]
        if self._valid(state) or (holder.place == holder.session and node.serves) or node.has_proof:
            return False
        may_resume = holder.kept and (holder.session < self.bounds.moves or (node.serves and bool(node.unordered)))
        if self.without.startswith(("late_", "watermark_")) or state.outdated:
            return not may_resume
        return not (may_resume and state.table.ticket and self._has_proof(state))

    def _has_proof(self, state: State) -> bool:
        """True if no node can have granted the lock in secret."""
        is_stable = state.space.stable or not self._obeys("late_stable")
        watermark = FENCE if state.space.below_watermark and self._obeys("late_watermark") else FENCE - 1
        is_told = is_stable and self._obeys("late_counts")
        return states.is_proof(FENCE, watermark if is_told else None) or not self._obeys("no_revival")

    def _renewed(self, state: State) -> State:
        holder = state.holder
        node = state.nodes[holder.place]
        lease = self.bounds.lease if node.state == MEMBER else node.lease
        counts = holder.place == holder.session or not self._obeys("one_source")
        has_left = not (counts and node.serves and node.breaks_in == NEVER)
        rest = states.kept_until(holder.rest, lease, self.bounds.keep, has_left)
        return state if rest == holder.rest else _with_holder(state, rest=rest)

    def _send(self, state: State, message: Message, **changes: Any) -> State:
        """The holder sends a request in its latest session, and changes its handle."""
        state = _with_holder(state, **changes)
        index = state.holder.session
        return _with_node(state, index, unordered=(*state.nodes[index].unordered, message))

    def _requests(self, state: State) -> Steps:
        holder, bounds = state.holder, self.bounds
        node = state.nodes[holder.session]
        if holder.kept and holder.session < bounds.moves:
            yield f"the holder sends RESUME in session {holder.session + 1}", self._moved(state)
        if holder.asked or not node.serves or node.breaks_in != NEVER:
            return
        if not holder.kept and holder.ticket < bounds.keeps:
            kind, ticket = LIGHT if bounds.light else KEEP, holder.ticket + 1
            after = self._send(state, Message(kind, ticket), asked=kind, ticket=ticket, move=0)
            yield f"the holder sends {kind}", after
        if holder.kept and holder.light and not holder.move:  # after a move it would need a new secret (M13)
            yield "the holder sends KEEP", self._send(state, Message(KEEP, holder.ticket), asked=KEEP)
        if holder.kept and holder.ticket < bounds.keeps:
            early = {"kept": False, "light": False} if self._obeys("handle_first") else {"asked": UNKEEP}
            yield "the holder sends UNKEEP", self._send(state, Message(UNKEEP), **early)
        if holder.conversions < bounds.conversions:
            kind, count = DOWN if holder.exclusive else UP, holder.conversions + 1
            after = self._send(state, Message(kind), asked=kind, exclusive=False, conversions=count)
            yield f"the holder sends {kind}", after

    def _moved(self, state: State) -> State:
        holder = state.holder
        if not self._obeys("no_farewell"):
            state = _with_node(state, holder.session, farewell=True)
        if self._obeys("one_source"):
            state = _with_node(state, holder.session, serves=False, reply="", has_proof=False)
        if holder.light and self._obeys("light_ordinary"):
            state = _with_holder(state, rest=0)
        if holder.asked == DOWN and not self._obeys("certain_mode"):
            state = _with_holder(state, exclusive=True)
        session, move = holder.session + 1, holder.move + 1
        state = _with_node(state, session, serves=True)
        return self._send(state, Message(RESUME, holder.ticket, move), asked=RESUME, session=session, move=move)

    def _replies(self, state: State) -> Steps:
        holder = state.holder
        node, kind = state.nodes[holder.session], holder.asked
        if not kind or not node.serves or node.reply != kind:
            return
        if state.grace and (kind == UP or (kind == RESUME and self._obeys("resume_grace"))):
            return
        if kind == RESUME and states.loss_on_resume(states.EVICTED, not self._valid(state), node.has_proof, EX, EX):
            return
        changes = {
            KEEP: {"kept": True, "light": False}, LIGHT: {"kept": True, "light": True}, UNKEEP: {"kept": False},
            RESUME: {"place": holder.session}, UP: {"exclusive": True}, DOWN: {},
        }[kind]  # fmt: skip
        after = _with_node(_with_holder(state, asked="", **changes), holder.session, reply="", has_proof=False)
        yield f"the holder reads the reply to {kind}", after

    # -- the table

    def _left(self, state: State, rule: str) -> State:
        """The session or the node of the lock has ended."""
        if not state.table.ticket or not self._obeys(rule):
            return _freed(state)
        wait = self.bounds.lease * self._obeys("expiry_lease") + self.bounds.keep * self._obeys("expiry_keep")
        return _with_table(state, home=PARKED, expires_in=0 if state.table.light else wait)

    def _restored(self, state: State) -> State:
        """All members have stopped, perhaps while another node was cut off, and have loaded a saved table."""
        after = _restarted(state)._replace(table=state.outdated or state.table, outdated=None)
        after = self._left(after, "stop_saves")
        if after.table.home == PARKED and not self._obeys("restored_timers"):
            after = _with_table(after, expires_in=0)
        if not self._obeys("watermark_saved"):
            after = after._replace(space=after.space._replace(below_watermark=True))
        rest = state.grace * self._obeys("restored_wait")
        return after._replace(grace=max(rest, self.bounds.lease * self._obeys("restored_grace")))

    def _space_steps(self, state: State) -> Steps:
        """A change may be ordered while a node is cut off, which then does not hear of it."""
        space = state.space
        if space.changes < self.bounds.changes:
            changed = Space(not space.stable, space.below_watermark or not space.stable, space.changes + 1)
            yield f"the answer becomes {'stable' if changed.stable else 'delivery'}", state._replace(space=changed)
        if self.bounds.changes:
            for source, rule in ("a member or a file", "watermark_copied"), ("an old file", "watermark_unknown"):
                is_below = self._obeys(rule) and (space.below_watermark or source == "an old file")
                after = state._replace(space=space._replace(below_watermark=is_below))
                yield f"the holder's next node gets the table from {source}", after

    def _expiries(self, state: State, name: str) -> Steps:
        table, former = state.table, state.former
        if table.home == PARKED and not table.expires_in:
            yield f"{name} is ordered", _freed(state)
        if table.home == PARKED and not former.expires_in:
            same_move = former.move == table.move or not self._obeys("expiry_move")
            if same_move and (former.ticket == table.ticket or not self._obeys("expiry_ticket")):
                yield f"the {name} of an earlier parking is ordered", _freed(state)

    def _table_steps(self, state: State) -> Steps:
        table = state.table
        if table.home == PARKED and state.nodes[table.move].state == GONE and not self._obeys("key_of_nobody"):
            yield "a client of the restarted node releases a lock with the same key", _freed(state)
        if table.ticket and not self._obeys("force_refused"):
            yield "the lockspace is released by force", _freed(state)._replace(grace=self.bounds.lease)
        if state.grace or state.waiter == NEVER:
            return
        if table.home == FREE:
            yield "a waiter at a member gets the lock", state._replace(waiter=NEVER)
        elif state.holder.exclusive and not table.exclusive and self._all_hear(state):
            yield "a reader at a member gets the lock", state._replace(waiter=NEVER)

    def _all_hear(self, state: State) -> bool:
        return CUT not in [node.state for node in state.nodes]

    def _ordered(self, state: State, index: int, message: Message) -> State:
        """All members apply a message of this node."""
        table, kind = state.table, message.kind
        if kind == RESUME:
            rises = message.move > table.move or not self._obeys("move_rises")
            if table.ticket != message.ticket or table.sealed or not rises:
                return state
            if table.home == PARKED and state.former.home == FREE:
                state = state._replace(former=Table(PARKED, table.ticket, table.move, expires_in=table.expires_in))
            state = _with_table(state, home=index, move=message.move, expires_in=NEVER)
            state = _with_node(state, index, has_handle=True)
        elif table.home != index or (kind in (KEEP, LIGHT) and table.sealed):
            return state
        elif kind in (UP, DOWN):
            state = _with_table(state, exclusive=kind == UP)
        elif kind in (KEEP, LIGHT, UNKEEP):
            state = _with_table(state, ticket=message.ticket, move=0, sealed=False, light=kind == LIGHT)
        else:
            return _with_table(state, sealed=bool(table.ticket))
        waits = state.nodes[index].serves and state.holder.session == index and state.holder.asked == kind
        has_proof = kind == RESUME and self._has_proof(state)
        return _with_node(state, index, reply=kind, has_proof=has_proof) if waits else state

    # -- the nodes

    def _member_steps(self, state: State, index: int) -> Steps:
        node, table = state.nodes[index], state.table
        if node.serves:
            yield (
                f"node {index} ends the session",
                _with_node(state, index, serves=False, reply="", has_proof=False),
            )
        if node.unordered:
            if self._all_hear(state):
                message, after = node.unordered[0], _with_node(state, index, unordered=node.unordered[1:])
                yield f"{message.kind} of node {index} is ordered", self._ordered(after, index, message)
            return
        over = State((*state.nodes[:index], Node(), *state.nodes[index + 1 :]), *state[1:])
        if node.has_handle and not node.serves:
            at_once = node.farewell or (node.breaks_in != NEVER and not self._obeys("break_parks"))
            hits = table.home == index or (table.home >= 0 and not self._obeys("end_by_key"))
            after = over if not hits else _freed(over) if at_once else self._left(over, "end_parks")
            yield f"the END of session {index} is ordered", after
        if not node.breaks_in:
            yield f"node {index} releases the lock that it broke", _freed(over) if table.home == index else over

    def _outsider_steps(self, state: State, index: int) -> Steps:
        node = state.nodes[index]
        if node.state == CUT:
            # With stable answers only the names that the node held wait. The model lets no others wait at all.
            held = state.table.home == index and (not state.table.light or self._obeys("light_grace"))
            grace = node.lease if held or node.frees_in != NEVER else 0
            after = _with_node(state, index, state=GONE)._replace(grace=max(state.grace, grace))
            after = self._left(after, "failure_parks") if state.table.home == index else after
            yield f"a view without node {index}", after
        if node.lease and node.unordered and node.serves:
            kind = node.unordered[0].kind
            rule = {KEEP: "keep_stable", LIGHT: "keep_stable", RESUME: "resume_stable"}.get(kind, "convert_stable")
            early = (kind in (UP, DOWN) and not state.holder.kept) or not self._obeys(rule)
            reply = kind if early and kind == state.holder.asked else node.reply
            after = _with_node(state, index, unordered=node.unordered[1:], reply=reply)
            yield f"node {index} delivers {kind} to itself alone", after

    def _faults(self, state: State, index: int) -> Steps:
        node, table = state.nodes[index], state.table
        frees_in = table.expires_in if table.home != index else node.breaks_in
        if table.light and table.home >= 0 and not state.nodes[table.home].serves:
            frees_in = 0  # it may be the only node that hears the end of the session
        if self._obeys("cut_grace"):
            frees_in = max(frees_in, state.grace)
        if state.space.stable and self._obeys("change_stable"):
            frees_in = NEVER  # it can answer no grant, even if it changes the option in its copy
        after = _with_node(state, index, state=CUT, lease=self.bounds.lease, frees_in=frees_in)
        yield f"node {index} is cut off, or crashes", after
        if table.home == index:
            after = State((*state.nodes[:index], Node(GONE), *state.nodes[index + 1 :]), *state[1:])
            yield f"node {index} says goodbye", self._left(after, "goodbye_parks")

    def _breaks(self, state: State) -> Steps:
        index = state.table.home
        if index >= 0 and (node := state.nodes[index]).state == MEMBER and node.serves and node.breaks_in == NEVER:
            is_light = state.table.light and KEEP not in [message.kind for message in node.unordered]
            wait = self.bounds.lease + self.bounds.keep * (self._obeys("break_waits") and not is_light)
            after = _with_node(state, index, breaks_in=wait, unordered=(*node.unordered, Message(SEAL)))
            yield f"node {index} begins a break of which the holder does not hear", after


def _run(came: dict[State, tuple[State, str] | None], state: State) -> list[str]:
    steps = []
    while (link := came[state]) is not None:
        state, step = link
        steps.append(step)
    return steps[::-1]
