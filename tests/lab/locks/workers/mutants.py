"""Bugs on purpose in shards, registries, and the reads and watches that take no lock."""

from __future__ import annotations

from dlm.client.session.keeping.moves import Moves
from dlm.node.locks.confirmations import Confirmations
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.locks.replies import Replies
from dlm.node.observing.reads import Reads
from dlm.node.observing.watches import Watches
from dlm.node.requests import observer_requests
from dlm.recipes import shards
from dlm.recipes.labelled import Labelled, Renewer
from dlm.recipes.observing import Mirror
from dlm.recipes.registry import Registered
from dlm.recipes.shards import Seat, ShardsBase, Worker
from dlm.table.copies import surviving_state
from tests.lab.locks.workers.plan import PAGE_ROWS, Plan
from tests.lab.mutant import Mutant, Needs, episodes


def _has(episode: str, *roles: str, keep: bool | None = None, nodes: int = 0, answer: str = "") -> Needs:
    """Return the need for a plan with an episode and these roles. The other arguments count if they are given."""

    def needs(plan: Plan) -> bool:
        has_cluster = (
            plan.options.nodes >= nodes and answer in ("", plan.answer) and keep in (None, bool(plan.keep))
        )
        return has_cluster and episode in plan.episodes and set(roles) <= set(plan.roles)

    return needs


def _has_kept_locks(episode: str) -> Needs:
    return lambda plan: episode in plan.episodes and plan.options.timing.keep


def _has_short_pages(plan: Plan) -> bool:
    return (
        plan.budgets.get(PAGE_ROWS) == 1 and "MembersWatcher" in plan.roles and plan.roles.count("Registrant") > 1
    )


MUTANTS = (
    Mutant("shards: W2, a seat releases its lock when it is asked to leave", "WORK-SERVE",
        (Seat.leave, "shard._end()", "shard._end(), shard.held._abandon()"), needs=episodes("rescale")),
    Mutant("shards: W3, nobody gets the remainder", "WORK-BALANCE",
        (shards.share_of, " + (workers.index(worker) < remainder)", "")),
    Mutant("shards: W3, the youngest workers get the remainder", "WORK-SURPLUS",
        (shards.share_of, "workers.index(worker)", "workers[::-1].index(worker)"), needs=episodes("rescale")),
    Mutant("shards: W4, a worker first gives up the seats that own a shard", "WORK-SURPLUS",
        (Worker._resize, "seat.held is None", "seat.held is not None"), needs=episodes("rescale")),
    Mutant("shards: W5, a worker that stops does not wait for its successors", "WORK-HANDOVER",
        (Worker.run, "await self._await_successors()", "pass"), needs=episodes("rescale")),
    Mutant("shards: W5, a worker that stops keeps its share", "WORK-HANDOVER",
        (Worker._await_successors, '"leaving": True', '"leaving": False'), needs=episodes("rescale")),
    Mutant("shards: W6, a worker ignores the oldest one's number", "WORK-COUNT",
        (ShardsBase._agreeing, "if staying and", "if False and"), needs=episodes("disagree")),
    Mutant("shards: a frozen worker has no hold limit", "WORK-FROZEN",
        (Labelled._take_once, "held._limit_hold(limit)", "held._limit_hold(1000)"), needs=episodes("freeze")),
    Mutant("shards: nothing renews the hold limits", "WORK-IDLE",
        (Renewer._renew, "renewals.renew(record)", "pass"), needs=episodes("rest")),
    Mutant("registry: a lost registration does not return", "WORK-TRUTH",
        (Registered._needs_another, " or is_lost(held), None", ", None"), needs=_has("power_cut", "Registrant")),
    Mutant("registry: a RESUME has no label", "WORK-MISSING",
        (Moves._resume, 'args["label"] = record.label', "pass"), needs=_has_kept_locks("roll")),
    Mutant("registry: a labelled lock is granted before all members have it", "WORK-STALE",
        (Replies.outcome, " or handle.label is not None", ""),
        needs=_has("lag", keep=False, answer="delivery")),
    Mutant("registry: a labelled lock is released before all members have that", "WORK-STALE",
        (Confirmations.released, "(wrote or handle.label is not None)", "wrote"),
        needs=_has("lag", keep=False, answer="delivery")),
    Mutant("reads: a read overtakes the messages of its own node", "WORK-STALE",
        (Reads.add, "read.mark = replica.outbox.mark()", "pass"), needs=episodes("lag")),
    Mutant("reads: there is no round trip", "WORK-STALE",
        (Reads._advance, "elif trip.membership != self._membership:", "elif False:"), needs=_has("evict", nodes=3)),
    Mutant("reads: a node that has vanished can still have a holder", "WORK-MISSING",
        (Reads.may_tell, "for key in keys:", "for key in ():"), needs=_has("evict", keep=False, nodes=3)),
    Mutant("reads: a private name looks free", "WORK-MISSING",
        (Reads.is_shared, "return entry is None or entry.placement is SHARED", "return True"),
        needs=lambda plan: "mix" in plan.episodes and "Candidate" not in plan.roles),
    Mutant("reads: an overdue leader stays", "WORK-TRUTH",
        (Reads._advance, "(read.shows_holders and", "(False and"),
        needs=_has("abandon", keep=True, answer="stable")),
    Mutant("reads: a reply leaves before all members have its position", "WORK-STALE",
        (observer_requests._look, "table.applied <= replica.replay_log.stable and ", ""),
        needs=_has("strand", keep=True)),
    Mutant("watches: a difference leaves before all members have its position", "WORK-STALE",
        (Watches._review, "table.applied <= self._replica.replay_log.stable", "True"),
        needs=_has("strand", keep=True)),
    Mutant("watches: a lock that becomes overdue is not noticed", "WORK-TRUTH",
        (ParkedLocks._set_overdue, "on_touch(resource.name)", "pass"),
        needs=_has("abandon", "MembersWatcher", keep=True, answer="stable")),
    Mutant("watches: a page is taken for the whole picture", "WORK-MISSING",
        (Mirror._take_page, '"more" not in page', "True"), needs=_has_short_pages),
    Mutant("elections: a grant publishes beside a node of the last release", "TABLE",
        (surviving_state._enter, "all_publish(view)", "table.me not in older_members(view, PUBLISHES_HOLDERS)"),
        needs=episodes("mix")),
)  # fmt: skip
