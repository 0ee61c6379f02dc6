"""Faults that the swarm must find when their fixes are reverted. Each kind of seed has its own list."""

from __future__ import annotations

from dlm.client.session import conversion
from dlm.client.session.core import states
from dlm.client.session.core.kept import Kept
from dlm.client.session.handle import LockHandle
from dlm.client.session.keeping.keeps import Keeps
from dlm.client.session.keeping.moves import Moves
from dlm.node.failures.failed_nodes import FailureRecovery
from dlm.node.failures.goodbye_wait import GoodbyeWait
from dlm.node.failures.node_fencing import Fencing
from dlm.node.hold_limits import HoldLimits
from dlm.node.locks import deferred_replies
from dlm.node.locks.kept_locks import KeptLocks
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.locks.taken_locks import TakenLocks
from dlm.node.lockspaces.access import LockspaceAccess, Revocation
from dlm.node.memory_guard import MemoryGuard
from dlm.node.operators.drain import Drain
from dlm.node.requests import keep_requests
from dlm.node.restarts.full_stop import FullStop, Pause
from dlm.node.restarts.graceful_stop import GracefulStop
from dlm.node.restarts.saving import Saving
from dlm.node.restarts.stalled_holders import StalledHolders
from dlm.node.service import DlmService
from dlm.node.transitions import Transitions
from dlm.table.copies import saved_table, surviving_state
from dlm.table.copies.former_holders import FormerHolders
from dlm.table.copies.keep_time import KeepTime
from dlm.table.copies.table_copy import Replica
from dlm.table.failures import Failures
from dlm.table.state import TableState
from dlm.table.table import Table
from tests.lab.locks.swarm.drills import draw_drills
from tests.lab.locks.swarm.outage_mutants import OF_OUTAGES
from tests.lab.locks.swarm.overload.mutants import OF_OVERLOAD
from tests.lab.locks.swarm.plan import Plan
from tests.lab.mutant import FIRST, Mutant, Needs, episodes
from vsync.config import new_cluster
from vsync.core import saved_state
from vsync.core.core import Departure
from vsync.ipc.remote.pace import Pace
from vsync.ring.ordering.window import RingWindow


def _script(**parts: object) -> Needs:
    """Return the need for a full stop that has these parts."""
    return lambda plan: all(getattr(plan.full_stop, name) == value for name, value in parts.items())


def _drill(name: str) -> Needs:
    return lambda plan: name in draw_drills(plan)


def _limits_holds(plan: Plan) -> bool:
    return plan.locks.programs is not None and plan.locks.programs.limited >= 0.5 and bool(plan.episodes)


def _renews_holds(plan: Plan) -> bool:
    return plan.locks.programs is not None and plan.locks.programs.renewing and _limits_holds(plan)


_CHECK_MEMORY = "service.memory.check(service.sessions[session].account, 2000)"
OF_MEMORY = (
    Mutant("memory: a RESUME is refused", "MEMORY", (keep_requests._resume, FIRST, _CHECK_MEMORY)),
    Mutant("memory: a KEEP is refused", "MEMORY", (keep_requests._keep, FIRST, _CHECK_MEMORY)),
    Mutant("memory: a small value is refused", "MEMORY",
        (MemoryGuard.value_refusal, "len(value) <= SMALL_VALUE or ", "")),
)  # fmt: skip

OF_KEPT_LOCKS = (
    Mutant("drill: a lockspace stays open for a user who has lost access", "DRILL",
        (Revocation.review_access, "del self._sessions[number].spaces[name]", "pass"),
        needs=_drill("replace_permissions")),
    Mutant("a change of a lockspace is confirmed on delivery", "OPTION",
        (LockspaceAccess._tell,
            "self._replies.confirmations.reply_when_stored(pending.session, pending.rid, confirm, created)",
            "confirm(True)"), is_scripted=True),
    Mutant("kept: an operation behind a SAFE packet is confirmed too early", "CONFIRMED",
        (RingWindow.confirmable, "not self.alone", "False")),
    Mutant("kept: a break trusts the keep time that a node has guessed", "GRANT-Q2",
        (TakenLocks._seal, "keep_time_in_table(replica.table, handle)", "0"),
        needs=episodes("lose_disk", "break_kept")),
    Mutant("kept: nodes with empty disks wait for no keep time", "GRANT-Q2",
        (new_cluster.keep_at_start, "max(stored_keep, config.timing.keep)", "stored_keep"),
        needs=episodes("lose_all_disks")),
    Mutant("kept: a drain promises a raised keep time that the locks do not have", "HELD",
        (Keeps.queue_if_longer, FIRST, "return"),
        (Drain._shortest_keep_time, "min(shortest, 1000 * lock.kept.keep_ms)", "shortest"),
        needs=episodes("change_and_restart")),
    Mutant("kept: a remote lock outlasts a stall for only a fifth of its keep time", "HELD",
        (Kept.check, "last_lease, keep_us,", "last_lease, keep_us // (5 if session.is_remote else 1),"),
        needs=episodes("stall_majority")),
    Mutant("kept: a ticket that is refused during a stop costs the lock", "HELD",
        (KeptLocks.asks_to_keep, FIRST, "return False"),
        (Keeps._was_refused, FIRST, "if (record.serial, False) in self.refused: return True"),
        needs=episodes("restart_after_burst")),
    Mutant("kept: a release waits until the quorum returns", "RETURN",
        (states.release_step, "REPORT_NO_QUORUM if has_expired", "REPORT_NO_QUORUM if False"),
        needs=episodes("lose_quorum")),
    Mutant("kept: a node does not help a stalled remote program", "HELD",
        (StalledHolders.granted, FIRST, "return"), needs=episodes("stall_after_grant")),
    Mutant("kept: a remote holder stays at a node that has no lease", "HELD",
        (Pace.step, "return Step.SEARCH", "return Step.STAY"), needs=episodes("strand_holder")),
    Mutant("hold limit: the handle counts from when the reply is read", "GRANT-Q2",
        (LockHandle._start_hold_limit, FIRST, "return"), is_scripted=True),
    Mutant("hold limit: a RESUME gives the node half of the rest", "HELD",
        (Moves._resume, "session.clock_us(), 1)", "session.clock_us(), 2) // 2"), needs=_limits_holds),
)  # fmt: skip
OF_FULL_STOPS = (
    Mutant("full stop: the members that stay do not pause", "HELD",
        (FullStop._review_pause, "if takes_quorum == replica.paused:",
            "if takes_quorum == replica.paused or (takes_quorum and replica.host.me not in self.stopping):"),
        (FullStop.lets_leave, "self._ready & ", "")),
    Mutant("full stop: a node leaves before its own announcement", "HELD",
        (FullStop.lets_leave, "if not self._is_announced:", "if False:"), is_scripted=True),
    Mutant("full stop: a node leaves while other members lack the table", "RESTORE",
        (FullStop.lets_leave, FIRST, "self._with_table |= self._members"), is_scripted=True),
    Mutant("full stop: a node never saves its table", "RESTORE",
        (FullStop.leaves_quorum_behind, FIRST, "return True")),
    Mutant("full stop: the saved table lacks the undelivered messages", "SAVED",
        (Saving.pieces, "for each in undelivered:", "for each in ():"), is_scripted=True),
    Mutant("full stop: a saved table is older than the newest view", "CHAIN-K8",
        (saved_table.newest_saved, "saved.ring == newest and ", "")),
    Mutant("full stop: a restored table has no grace period", "GRANT-Q2",
        (Transitions._entered, FIRST, "self._node.replica.lease.grace_until *= not decision.restored"),
        needs=_script(before="crash_all")),
    Mutant("full stop: the rest of an empty table's wait is not saved", "GRANT-Q2",
        (Saving.pieces, "replica.keep.empty_wait(replica.now)", "0"), needs=_script(before="crash_all")),
    Mutant("full stop: a single node does not wait after an empty start", "GRANT-Q2",
        (KeepTime._wait_in, "return longest and ", "return len(self._host.config.peers) > 1 and longest and "),
        needs=_script(nodes=1, before="crash_all")),
    Mutant("full stop: a node leaves while a view is being committed", "RESTORE",
        (Departure._is_between_views, "return bool(", "return False and bool("),
        needs=_script(is_eager=True, order="one_by_one")),
    Mutant("full stop: a loaded table is not saved again", "RESTORE",
        (Saving.pieces, "return iter([self.table.content])", "return None"), is_scripted=True),
    Mutant("full stop: a node does not wait for the goodbyes of the others", "SPARED",
        (FullStop.awaits_goodbyes, FIRST, "return False")),
    Mutant("full stop: a node without a quorum waits for the keep time", "TIMELY",
        (GracefulStop._may_keep_locks, "is_recent and ", ""), is_scripted=True),
    Mutant("full stop: a file stays valid after its node has run", "STAMP",
        (saved_state.content_of, "stamp.ring_seq != expected.ring_seq", "False"), needs=_script(after="old_files")),
    Mutant("full stop: a file of another node is used", "STAMP",
        (saved_state.content_of, "stamp.node != expected.node", "False"), needs=_script(between="foreign_files")),
    Mutant("full stop: a file of another cluster is used", "STAMP",
        (saved_state.content_of, "expected.cluster_id", "stamp.cluster_id"),
        needs=_script(between="foreign_files")),
    Mutant("full stop: a file's checksum is not checked", "STAMP",
        (saved_state.stamp_and_content, ".digest() != digest", " is None"), needs=_script(between="damage_files")),
    Mutant("full stop: a paused node grants new locks", "PAUSE",
        (deferred_replies.why_deferred, "replica.paused and handle.mode == NONE", "False")),
    Mutant("full stop: remote clients move during a pause", "PAUSE",
        (GracefulStop.queue_move, "self._replica.paused", "False")),
    Mutant("full stop: a pause waits for locks that cannot be kept", "EVS-E26",
        (Pause.clients_are_ready, "now - self._progress_at >= lease", "False")),
    Mutant("full stop: cached locks stay usable during a pause", "PAUSE",
        (FullStop._review_pause, 'self._cached.forbid_uses(b"")', "pass"),
        (FullStop._take_back_cached, FIRST, "return"), is_scripted=True),
    Mutant("full stop: the only node with the table leaves a quorum of joiners", "RESTORE",
        (FullStop.lets_leave, "return bool(self._with_table -", "return True or bool(self._with_table -"),
        is_scripted=True),
    Mutant("full stop: the table is saved before the node leaves the ring", "SAVED",
        (DlmService.leaving, FIRST, "from dlm.table.copies.saved_table import table_pieces; r = self.replica; "
            "r.early = r.has_table and not r.backlog.busy and list(table_pieces(r.table, r.keep.empty_wait(now)))"),
        (Saving.pieces, "return table_pieces(", "return getattr(replica, 'early', None) or table_pieces(")),
    Mutant("full stop: a saved table takes precedence over one in memory", "FREEZE",
        (surviving_state.decide_view, FIRST,
            "if view.primary and newest_saved(view): return ViewDecision(restored=frozenset(newest_saved(view)))")),
    Mutant("full stop: the parked locks of a restored table expire immediately", "HELD",
        (Replica.restore, FIRST, "self.is_restored = True"),
        (ParkedLocks._time_over, "if not lock.kept", "if hasattr(replica, 'is_restored') or not lock.kept")),
    Mutant("full stop: a stopping node does not wait for the reports of the others", "HELD",
        (FullStop.lets_leave, "self._ready & ", ""), is_scripted=True),
    Mutant("full stop: a single node keeps no locks", "RESTORE",
        (KeepTime._setting_in, " or self._host.has_disk", ""), needs=_script(nodes=1)),
    Mutant("full stop: a node that could not say goodbye has no time to start", "SPARED",
        (Fencing._first_pause, " or target.node in self._not_started", ""),
        needs=_script(has_fencing=True, has_latecomers=True)),
    Mutant("full stop: a saved goodbye withdraws no failure", "GOODBYE",
        (Failures.withdraw, FIRST, "return None"), needs=_script(has_recovery=True)),
    Mutant("full stop: applications do not wait for saved goodbyes", "GOODBYE",
        (GoodbyeWait.covers, FIRST, "return False"), needs=_script(has_recovery=True)),
    Mutant("full stop: a clock ends the wait for saved goodbyes", "GOODBYE",
        (GoodbyeWait.covers, "return wait", "return self._replica.now < self._until and wait"),
        needs=_script(after="long_absence")),
)  # fmt: skip
OF_PLAIN_SEEDS = (
    Mutant("a private name is used without its deferred changes", "GRANT-Q2",
        (TableState.own, "entry if entry.change_number == self.change_number else self.find(key)", "entry"),
        is_scripted=True),
    Mutant("stricter options shorten a grace period", "GRANT-Q2",
        (deferred_replies.known_here, " and table.spaces.changed_at(key) <= lease.agreed_position", ""),
        is_scripted=True),
    Mutant("a forced release waits for no holder", "GRANT-Q2",
        (FormerHolders.released, FIRST, "return"), is_scripted=True),
    Mutant("a holder that has not confirmed a forced release keeps its lease", "GRANT-Q2",
        (TakenLocks.give_notice, "self._hold_lease(session)", "pass"), is_scripted=True),
    Mutant("a node that has missed a forced release waits for no holder", "GRANT-Q2",
        (FormerHolders.installed, "if witnesses:", "if False:"), is_scripted=True),
    Mutant("a refused multi-lock reviews a name that has gone", "EVS-E28",
        (Table.after_operation, "self.names.get(key)", "self.names[key]"), is_scripted=True),
    Mutant("a grant goes by options that only its node has", "GRANT-Q2",
        (deferred_replies.why_deferred, "is_changing(replica, handle.key)", "False"),
        (deferred_replies.nothing_waits, "table.spaces.last_change > replica.replay_log.stable", "False"),
        is_scripted=True),
    Mutant("a converting handle forgets its alternative mode", "GRANT-Q2",
        (conversion.certain_mode, FIRST, "flags &= ~(Flag.ALTPR | Flag.ALTCW)"), is_scripted=True),
    Mutant("a command that turns fencing on leaves absent nodes alone", "FAILURE",
        (LockspaceAccess._set_later, "self._view if PLAIN.changed(changes).fencing else None", "None"),
        is_scripted=True),
    Mutant("a failure without names clears an earlier one", "FAILURE",
        (FailureRecovery._needed_before, FIRST, "return 0"), is_scripted=True),
    Mutant("hold limit: the node frees the lock too early", "HELD",
        (HoldLimits.end_of, "stretched(hold_us)", "stretched(hold_us) - hold_us // 10"), needs=_limits_holds),
    Mutant("hold limit: the node frees a renewed lock at its first deadline", "HELD",
        (HoldLimits.run, "(due := self._due(handle)) > now", "(due := 0)"), needs=_renews_holds),
    Mutant("hold limit: the handle counts from the request", "HELD",
        (LockHandle._start_hold_limit, "asked_at - requested_at > SHORTFALL * limit", "False"),
        needs=_limits_holds),
    Mutant("hold limit: the node waits for the holder", "LIMIT",
        (HoldLimits._free, FIRST, "return"), needs=_limits_holds),
)  # fmt: skip
MUTANTS = (*OF_PLAIN_SEEDS, *OF_KEPT_LOCKS, *OF_FULL_STOPS, *OF_OUTAGES, *OF_OVERLOAD, *OF_MEMORY)
