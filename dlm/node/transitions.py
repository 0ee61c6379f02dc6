"""Takes the lock table of this node into the next view.

In a primary view, the table of some members survives (``dlm.table.copies.surviving_state``). This node continues
with its own table, catches up with the messages that it has missed, or starts a new membership and receives the
table. In any other view it freezes, so that no client gets a reply.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from dlm.node.facts import ACCEPT, doubt_text
from dlm.node.node import LockNode
from dlm.protocol.modes import NL
from dlm.table import bodies, turn_budget
from dlm.table.copies.backlog import Delivered, Installed
from dlm.table.copies.catch_up import MissedMessages
from dlm.table.copies.forecast import Forecast
from dlm.table.copies.provisional import newest_table_view
from dlm.table.copies.saved_table import goodbyes_in, saved_summaries
from dlm.table.copies.state_transfer import Donor
from dlm.table.copies.stored_facts import load_names, load_spaces
from dlm.table.copies.surviving_state import (
    HeldMessage,
    Recovered,
    ViewDecision,
    decide_view,
    empty_view,
    summaries_of,
)
from dlm.table.copies.table_copy import State
from dlm.table.facts.lineage import overtakes, record_loss
from dlm.table.messages import Message, keys_of
from dlm.table.table import Table
from dlm.types.status import TableOrigin
from vsync.quorum.policy import newest_primary
from vsync.types.views import NO_RING, View

TRANSFERS = 3  #: corrupt transfers in a row after which this node stops asking for another view


class Transitions:
    """Changes the state of the replica, and tells the parts of ``node`` what each change means for them."""

    def __init__(self, node: LockNode) -> None:
        self._node = node
        self._corrupt_transfers = 0  # in a row

    # -- a primary view --------------------------------------------------------------------------------------

    def enter_primary(self, installed: Installed) -> None:
        """Continue with this node's table, catch up with the surviving one, or wait for its transfer."""
        node = self._node
        replica, me, view = node.replica, node.replica.me, installed.view
        decision = decide_view(view)
        if me in decision.full:
            self._carry(view, decision, *installed.recovered(replica.table.ring))
        elif me in decision.lagging:
            self._freeze(State.CATCHING_UP)
            replica.fall_behind(view)
        else:
            self._start_over(view, decision)
        node.resume_lease()
        replica.backlog.then(partial(self._entered, view, decision))

    def _entered(self, view: View, decision: ViewDecision) -> None:
        """Complete the primary view, now that it has been applied to the table and the handles."""
        node = self._node
        replica, me, said = node.replica, node.replica.me, summaries_of(view)
        replica.entered(view, decision, said)
        leads = me == min(decision.sources or said)
        node.storing.wake()
        node.lockspaces.entered(view)
        node.default_answer.entered(view, is_restored=leads and me in decision.restored)
        node.goodbye_wait.entered(view)
        node.recovery.entered(leads)
        node.fencing.entered(decision, {member: summary.agents for member, (_, summary) in said.items()})
        if leads and decision.full and said.keys() - decision.full and not replica.former_holders.waits:
            node.report_no_holders(bodies.Cause(0, *view.id, 0))
        if leads and decision.sources and said.keys() - decision.continuing - decision.sources:
            replica.donor = Donor(view.id, replica.table, replica.now, node.parked.note_for)
        if replica.complete and replica.state is State.JOINING:
            self._run()
        node.replies_are_due()
        replica.feed()
        continuing, behind = sorted(decision.continuing), sorted(decision.lagging)
        node.host.event(
            "dlm.view", ring=str(view.id), going_on=continuing, behind=behind, state=replica.state.value
        )

    def _carry(
        self, view: View, decision: ViewDecision, prefix: Sequence[HeldMessage], rest: Sequence[HeldMessage]
    ) -> None:
        """Take the table into the view, and carry out the effects of that."""
        replica = self._node.replica
        if self._node.recorders.open and goodbyes_in(view, decision.continuing, replica.table.ring, 0):
            self._node.recorders.over("a node has returned with its saved goodbye")  # a recording has no row for it
        if self._node.recorders.open and overtakes(replica.table, view):
            self._node.recorders.over("a node has returned with recovered facts")  # nor for that
        self._node.recorders.view(view, decision.continuing, prefix, rest)
        done = replica.continue_in(view, decision, prefix, rest)
        replica.backlog.then(partial(self._record_loss, view, decision))
        replica.backlog.start(self._resume(done))

    def _record_loss(self, view: View, decision: ViewDecision) -> None:
        """Every member that brings the table does this before it replies to a client, or sends the table."""
        if doubt := record_loss(self._node.replica.table, view, decision.facts.doubt):
            self._log_doubt(doubt)

    def _log_doubt(self, doubt: str) -> None:
        self._node.host.event("dlm.facts_outdated", what=doubt_text(doubt), remedy=ACCEPT)

    def _resume(self, done: Recovered) -> Iterator[int]:
        node = self._node
        node.tidy()
        node.replica.resume()
        yield from node.paced_outcomes(done.effects)
        if node.operations.has_deferred_requests:
            yield from node.operations.ask_again()
        for origin, message in done.applied:
            for key in keys_of(message) if origin == node.host.me else ():
                node.private.note_use(key)

    def _start_over(self, view: View, decision: ViewDecision) -> None:
        """Start a new membership with the table of other nodes, this node's saved table, or one without locks."""
        node = self._node
        replica, saved, is_lost = node.replica, node.saving.table, not decision.with_table
        node.recorders.over("the node has begun a new life")
        self._report_origin(view, decision)
        node.saving.table, node.saving.problem = None, ""
        builds = is_lost and decision.is_complete(replica.me)
        rows = node.store.rows if decision.facts.source else {}
        spaces = partial(load_spaces, rows=rows, configured=node.configured) if decision.facts.source else None
        table = empty_view(replica.me, view, spaces) if builds else Table(replica.me)
        table.now = replica.now
        self._end_membership("evicted", view, table, "table_lost" if is_lost else "")
        replica.state = State.JOINING
        replica.join(view, full=decision.is_complete(replica.me))
        if builds:
            replica.backlog.start(load_names(table, rows))
        elif replica.me in decision.restored:
            assert saved is not None, "this node has announced it, and has not been in a primary view since"
            replica.backlog.start(replica.restore(view, saved))
        if replica.complete:
            replica.backlog.then(partial(self._record_loss, view, decision))
        elif decision.facts.doubt:
            self._log_doubt(decision.facts.doubt)

    def _report_origin(self, view: View, decision: ViewDecision) -> None:
        node = self._node
        origin = node.table_origin = origin_of(view, decision, node.host.config.name, node.saving.problem)
        if decision.restored:
            node.host.event("dlm.table_restored", what=f"the lock table {origin['text']}")
        elif not decision.full and origin["code"] != "new" and (node.replica.keep.setting or decision.facts.waits):
            node.host.event("dlm.table_lost", code=origin["code"], what=f"the lock table {origin['text']}")

    def _end_membership(self, reason: str, view: View | None, table: Table, cause: str = "") -> None:
        """All held locks are lost. Waiting requests will be sent again.

        Clients hear ``reason``. The log and ``vsync check`` get ``cause``, if that is more precise.
        """
        node = self._node
        node.replica.start_over(view.id if view is not None else NO_RING, table)
        node.replies.drop_all()
        node.counts.start_over()
        node.installs.start_over()
        node.reads.start_over()
        node.watches.start_over()
        node.cached.gone()
        node.recovery.start_over()
        node.fencing.start_over()
        node.private.clear()
        node.lockspaces.start_over()
        node.operations.start_over(reason, cause)

    def _run(self) -> None:
        """This node is a member, and its table is complete: send the requests that wait."""
        node = self._node
        node.memory.table_arrived()
        node.storing.wake()
        node.replica.state = State.RUNNING
        node.lockspaces.ask_again()
        node.replica.backlog.start(node.operations.ask_again())
        node.log_notices()

    # -- catching up, and getting the table ------------------------------------------------------------------

    def on_missed(self, message: Message) -> None:
        """Take a piece of the messages that the lagging members have missed."""
        try:
            missed = self._node.replica.on_missed(message)
        except ValueError as damage:
            self.transfer_failed(str(damage))
            return
        if missed is not None:
            self._catch_up(missed)

    def _catch_up(self, missed: MissedMessages) -> None:
        """Apply all that was missed, then the view, then what was ordered since."""
        node = self._node
        replica, catcher, view = node.replica, node.replica.catch_up_receiver, node.last_view
        assert catcher is not None
        assert view is not None
        replica.catch_up_receiver, replica.primary = None, view
        replica.set_installing(True)
        since = [Delivered(origin, message, position) for position, origin, message in catcher.log]
        forecast = Forecast.of(replica)
        forecast.carry(view, missed[0] + missed[1])
        node.after_view = forecast.after(since)
        self._carry(view, decide_view(view), *missed)
        replica.backlog.start(self._apply_all(since))
        replica.backlog.then(self._caught_up)

    def _apply_all(self, messages: Sequence[Delivered]) -> Iterator[int]:
        for each in messages:
            self._node.ordered(*each)
            yield turn_budget.ITEM_COST

    def _caught_up(self) -> None:
        node = self._node
        node.after_view = None
        node.resume_lease()
        node.replies_are_due()
        node.replica.feed()
        node.host.event("dlm.caught_up", applied=node.table.applied, names=len(node.table.names))

    def transfer_completed(self) -> None:
        """The whole table has been loaded."""
        node = self._node
        self._corrupt_transfers = 0
        self._run()
        node.host.event("dlm.caught_up", applied=node.table.applied, names=len(node.table.names))

    def transfer_failed(self, damage: str) -> None:
        """The received data is corrupt. Start a view change, which brings another transfer."""
        self._corrupt_transfers += 1
        self.drop_copy("evicted")
        self._node.host.event("dlm.transfer_damaged", damage=damage, times=self._corrupt_transfers)
        if self._corrupt_transfers <= TRANSFERS:
            self._node.host.reform("the lock table has come damaged")

    def drop_copy(self, reason: str) -> None:
        """Discard the table. This node has no state and no membership until a view provides both."""
        node = self._node
        node.replica.lease.running = False
        node.recorders.over(reason)
        node.replica.end_transfers()
        node.replica.checker.left()
        self._end_membership(reason, None, Table(node.replica.me))
        node.replica.state = State.JOINING

    # -- no primary view -------------------------------------------------------------------------------------

    def enter_frozen(self, installed: Installed) -> None:
        """Apply only the recovered messages of the previous ring, and defer all replies."""
        node = self._node
        replica = node.replica
        self._freeze(State.NO_QUORUM)
        node.jobs.start(node.cached.of_lockspace(mode=NL))  # a request must hear of it
        replica.left()
        node.recovery.left()
        prefix, _ = installed.recovered(replica.table.ring)
        replica.backlog.start(self._apply_all([Delivered(origin, message, 0) for origin, message in prefix]))
        replica.backlog.then(self._frozen)

    def _frozen(self) -> None:
        self._node.replica.set_installing(bool(self._node.overtaken))

    def _freeze(self, state: State) -> None:
        node = self._node
        frozen, node.replica.state = node.replica.frozen, state
        node.reads.frozen()
        node.watches.start_over()
        if not frozen:
            node.fencing.frozen()
            node.saving.frozen()
            node.lockspaces.frozen()
            node.replica.backlog.start(node.operations.freeze())


# -- origin ----------------------------------------------------------------------------------------------------
# Says where the lock table of a new membership comes from, for the status and the log.


def origin_of(view: View, decision: ViewDecision, name: Callable[[int], str], own_problem: str) -> TableOrigin:
    """Describe the table of this primary view. ``own_problem`` says why this node's file was of no use."""
    if decision.full:
        return _origin("running", f"received from {_names(decision.full, name)}")
    if decision.restored:
        view_id = saved_summaries(view)[min(decision.restored)].ring
        return _origin(
            "saved", f"continued from the copy that {_names(decision.restored, name)} saved in view {view_id}"
        )
    facts = f" but for the facts that {name(decision.facts.source)} had stored" if decision.facts.source else ""
    if newest_primary(view.entries.values()) == NO_RING:
        return _origin("new", f"started empty{facts}, because no node remembers an earlier primary view")
    if decision.facts.waits:
        return _origin("too_few_copies", "is lost, and too few members have a copy of its facts to begin another")
    code, why = _why_empty(view, name)
    return _origin(code, f"started empty{facts}, because {why}" + (f"; {own_problem}" if own_problem else ""))


def _why_empty(view: View, name: Callable[[int], str]) -> tuple[str, str]:
    saved, newest = saved_summaries(view), newest_table_view(view)
    if not saved:
        return "not_saved", "no member had the table or a saved copy of it"
    if all(each.ring != newest for each in saved.values()):
        return "outdated", f"the copy that {_names(frozenset(saved), name)} saved is older than view {newest}"
    return (
        "no_proof",
        "absent nodes may have had a newer one, as this view does not rest on a majority of the votes",
    )


def _names(nodes: frozenset[int], name: Callable[[int], str]) -> str:
    return ", ".join(map(name, sorted(nodes)))


def _origin(code: str, text: str) -> TableOrigin:
    return {"code": code, "text": text}
