"""Mutation check for locks: would the simulator notice? One deliberate bug for each rule K1–K15, and some more.

``origin`` is the rule that is taken away, and the scenario of ``tests/regressions/lock-recovery.md`` that
tells what happens then.

The runs are short, and each has many faults and requests of one kind. Timers are a tenth of the defaults: a lease
takes 200 ms, a view change some milliseconds.

``KEPT`` has those for the rules M1–M11 of kept locks. Random runs are too slow for them, so each has a staged one
in ``tests/simulators/locks/test_mutants_kept.py``.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

from dlm.client.session import conversion
from dlm.client.session.core import states
from dlm.client.session.core.kept import Kept
from dlm.client.session.core.lock_cache import CachedLocks
from dlm.client.session.keeping.keeper import Keeper
from dlm.node import service
from dlm.node.departure import Departure
from dlm.node.failures.node_fencing import Fencing
from dlm.node.locks import deferred_replies
from dlm.node.locks.confirmations import Confirmations
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.locks.private_names import PrivateNames
from dlm.node.locks.replies import Replies
from dlm.node.locks.taken_locks import TakenLocks
from dlm.node.node import LockNode
from dlm.node.service import DlmService
from dlm.node.transitions import Transitions
from dlm.protocol import idle_page
from dlm.protocol.modes import EX, MODES
from dlm.table import lockspace_messages, lockspace_options
from dlm.table.copies import lease, surviving_state
from dlm.table.copies.catch_up import ReplayLog
from dlm.table.copies.keep_time import KeepTime
from dlm.table.copies.lease import Lease, Leases
from dlm.table.copies.outbox import Outbox
from dlm.table.copies.surviving_state import StateSummary
from dlm.table.copies.table_copy import Replica
from dlm.table.deadlocks.waits import WaitIndex
from dlm.table.grants import kept_locks
from dlm.table.grants.resource import Resource
from dlm.table.names.directory import FenceReserve
from dlm.table.table import Table
from tests.lab.locks.health_rules import HealthRules
from tests.lab.locks.programs.habits import Habits
from tests.lab.locks.workload import LockOptions, LockPlugin
from tests.lab.mutant import FIRST, Mutant
from tests.lab.ring.mutants import RingMutant
from tests.lab.ring.simulator.options import LinkOptions, Options, scaled
from tests.lab.ring.tools.seeds import Plugins
from vsync.ipc import lease_page
from vsync.ipc.remote.lease import Promise
from vsync.ring.membership import failure
from vsync.ring.ordering import receipts
from vsync.ring.roll_call import roster, time_budget

# ------------------------------------------------------------ faults

_CUT = LinkOptions(cut_in_flight=True)
_stress = partial(
    replace, Options(nodes=3, timing=scaled(0.1), chaos=1_000_000, fault_interval=60_000, send_interval=100_000)
)

#: All links fail again and again, some failures too short to be noticed: halves freeze and merge. Messages wait
#: for the token, as delays are long.
BLIPS = _stress(
    partition=3, one_way=1, timing=replace(scaled(0.1), linger=0),
    links=LinkOptions(2_000, 6_000, loss=0.05, cut_in_flight=True),
)  # fmt: skip
#: Five nodes: parts with and without a majority, each with other messages of the last ones.
PARTS = _stress(nodes=5, partition=1, links=replace(_CUT, loss=0.1))
#: Nodes that are cut off or stopped for so long that the others continue without them.
AWAY = _stress(partition=1, pause=2, links=_CUT)
#: Nodes that are stopped for a while, without other faults.
PAUSES = _stress(pause=1, fault_interval=80_000)
#: Partitions that last longer than all leases.
CUT_OFF = _stress(partition=1, fault_interval=400_000, chaos=1_500_000)
#: Daemons crash, which the others notice at once, while clients still rely on their leases.
DEATHS = _stress(crash=1, evidence=1.0, fault_interval=100_000, links=_CUT)
#: Nodes are stopped now and then, and one has a longer lease than the others.
UNEQUAL = _stress(pause=1, fault_interval=1_500_000, chaos=6_000_000, leases=(200_000, 200_000, 1_000_000))
#: Daemons that restart at once, without their tables, also in partitions.
RESTARTS = _stress(crash=2, partition=3, fast_restart=1.0, fault_interval=50_000, links=_CUT)
#: A minority is sick again and again, and nothing else fails.
SICK = _stress(
    nodes=5, chaos=2_000_000, sick_interval=400_000, fault_interval=10**9, send_interval=500_000,
    links=LinkOptions(250, 500),
)  # fmt: skip
#: A majority stalls again and again, and nothing else fails.
STALLS = replace(SICK, sick_interval=0, stall_interval=350_000)
#: Nodes leave cleanly.
LEAVES = _stress(leave=1, fault_interval=100_000)
#: A token that takes longer to the next node than the difference of grace period and lease.
SLOW_TOKEN = _stress(
    timing=scaled(0.2), chaos=2_000_000, crash=1, pause=1, evidence=1.0, fault_interval=150_000,
    links=LinkOptions(15_000, 20_000),
)  # fmt: skip
#: An operator changes the settings, and daemons crash while clients still rely on their leases.
CONFIGURED = _stress(crash=1, evidence=1.0, fault_interval=500_000, chaos=3_000_000, settings_interval=300_000)
#: Few faults besides those that come with the clients (``unheard``, ``claiming``).
CALM = _stress(partition=1, fault_interval=3_000_000)
LONG_CALM = replace(CALM, chaos=3_000_000)
CALM_5 = replace(CALM, nodes=5)

# ------------------------------------------------------------ clients


def _clients(clients: int = 2, names: int = 3, interval: int = 15_000, **more: Any) -> Plugins:
    """Clients that request EX on names which all use and which nodes yield soon; they read their sockets at
    once.
    """
    base = {"own": 0.0, "end": 0.0, "late": 0, "modes": (EX,), "contended": 20_000, "idle": 20_000}
    options = LockOptions(clients, names, interval, **{**base, **more})
    return lambda seed: (LockPlugin(seed, options),)


def _programs(programs: int = 2, interval: int = 15_000, idle: int = 20_000, **more: Any) -> Plugins:
    """The same with the real client; ``more`` are its ``Habits``."""
    return _clients(clients=0, idle=idle, contended=5_000, programs=Habits(programs, interval, **more))


#: Half of the requests are for a name that only one node uses.
sharing = _clients(own=0.5)
#: Many wait at the owner of a name. It yields so late that it may be cut off and return before.
queueing = _clients(clients=3, names=1, interval=20_000, own=1.0, contended=30_000)
#: Clients end suddenly, also during handovers.
ending = _clients(end=0.15, contended=5_000)
#: All modes, all flags, orphans and purges.
flagged = _clients(flags=0.15, modes=MODES, end=0.1)
#: They hold their locks for half a lease.
holding = _clients(interval=100_000)
#: So do these, and they read their sockets late.
reading_late = _programs(interval=100_000, late=500_000)
#: They also break each other's locks.
breaking = _programs(names=1, interval=100_000, breaking=0.4, stop_at_loss=0.8)
#: Names are claimed and returned all the time, and daemons crash right after a grant.
claiming = _clients(idle=1_000, sudden=0.05)
#: Different nodes use a name in turn and return it.
visiting = _clients(clients=1, names=6, interval=8_000, idle=500)
#: With the fault of ``tests.lab.locks.unheard_node``.
unheard = _clients(names=2, interval=10_000, unheard=60_000)
#: The same with ``answer = "stable"``.
unheard_stable = _clients(
    clients=1, names=6, interval=8_000, idle=500, unheard=200_000, space=lockspace_options.Options(stable=True)
)
#: They hold their locks for half a lease, and their clocks are not their daemons'.
elsewhere = _programs(interval=100_000, other_clocks=1.0)
#: Whoever vanishes is fenced, and often nobody knows whether that has worked.
fencing = _clients(space=lockspace_options.Options(fencing=True), unknown=0.5)
#: They cache all locks and use them again.
keeping = _programs(interval=6_000, idle=200_000, own=0.5, caching=0.5, repeating=0.8, converting=0.0)
#: So do these, and they read their sockets late.
keeping_late = _programs(interval=10_000, idle=2_000_000, caching=1.0, repeating=0.9, converting=0.0, late=100_000)
#: They convert their locks, with all flags.
converting = _programs(names=1, modes=MODES, flags=0.2, converting=0.8, late=20_000)
#: They run on other hosts, hold their locks for half a lease, and their cables are cut.
remote = _programs(names=1, interval=100_000, remote=1.0, cut=0.3)

# ------------------------------------------------------------ bugs

_mutant = partial(RingMutant, plugins=_clients())


def _watched(seed: int) -> tuple[LockPlugin, HealthRules]:
    locks = LockPlugin(
        seed, LockOptions(clients=1, names=3, interval=200_000, own=0.0, end=0.0, late=0, modes=(EX,))
    )
    return locks, locks.health_rules


NO_ROLL_CALL = RingMutant("no ring has a roll call", "HEALTHY", (roster.primary_installed, FIRST, "return"),
    stress=SICK, plugins=_watched)  # fmt: skip
MUTANTS = (
    _mutant("a node that comes from a primary view goes on with its own state", "K1",
        (Transitions.enter_primary, "if me in decision.full:", """old = installed.old
    if old and old.primary and replica.complete:
        decision = ViewDecision(decision.full | {me}, decision.lagging - {me}, decision.source)
    if me in decision.full:"""), stress=AWAY),
    _mutant("a state is named by its view alone", "K2, C1",
        (StateSummary.encode, "self.applied", "1"), stress=PARTS),
    _mutant("what follows a hole counts in a minority, too", "K3, C2",
        (Transitions.enter_frozen, "in prefix", "in prefix + _"), stress=CALM_5, plugins=unheard),
    _mutant("what was held back counts in the epoch of the old view", "K3, B3",
        (surviving_state.primary_view, FIRST, "prefix, rest = [*prefix, *rest], []"),
        is_scripted=True),
    _mutant("the shortest prefix goes on", "K4, C1",
        (surviving_state._longest_copy, "max(summary.applied", "min(summary.applied"), stress=PARTS),
    _mutant("who is behind starts over", "K4",
        (surviving_state._longest_copy, "full, behind, lender if behind else 0", "full"), stress=PARTS),
    _mutant("the last of what others miss is not kept", "K4",
        (ReplayLog.since, "[applied - self.base :]", "[applied - self.base : -1]"), stress=PARTS),
    _mutant("purged is who has left the view", "K5, C4",
        (surviving_state.ended_members, FIRST,
            "return sorted(m.node for m in members if m.said_goodbye or m.node in {x.node for x in view.left})"),
        stress=RESTARTS),
    _mutant("any serial counts", "K6",
        (Table.apply, "sender.serial + 1 != message.serial", "False"), stress=AWAY),
    _mutant("messages of former lives count", "K6, C10",
        (Table.apply, "if (", """
    if sender and sender.incarnation == origin.incarnation and message.ring < sender.ring:
        message = message._replace(ring=sender.ring, serial=sender.serial + 1)
        sender.serial -= 1  # its present messages are counted as before
    if ("""), stress=AWAY),
    _mutant("what a view has dropped is not sent again", "K6", (Outbox.rewind, FIRST, "return"), stress=AWAY),
    _mutant("the state after an attempt is not announced", "K7",
        (service.state_summary, "in attempts", "in ()"), stress=RESTARTS),
    _mutant("a state that has been overtaken goes on", "K8, C5",
        (surviving_state.decide_view, " and best_ring >= last", ""),
        stress=RESTARTS, plugins=holding),
    _mutant("answers are given before the verdict", "K9",
        (Transitions._carry, "replica.backlog.start(self._resume(done))", """lease = replica.lease
    grace, lease.grace_until = lease.grace_until, 0
    replica.backlog.start(self._resume(done))
    lease.grace_until = grace"""),
        (deferred_replies.why_deferred, "replica.may_reply", "replica.open"),
        stress=CALM_5, plugins=unheard),
    _mutant("a lease counts from the reception of the token", "K10, D2",
        (Lease.renew, "else host.lease_basis", "else host.lease_basis and now"),
        stress=SLOW_TOKEN, plugins=holding),
    _mutant("each gives out the lease that its own file says", "K10, D1",
        (Leases.given, FIRST, "return own"), (Lease.installed, "node_list_of(view.entries)", "None"),
        stress=UNEQUAL, plugins=holding),
    _mutant("a lease that has shrunk ends the wait for the longer one", "K10, D1",
        (Lease.installed, "timing.lease", """timing.lease
        self.grace_until = min(self.grace_until, now + stretched(self._own))"""),
        stress=CONFIGURED, plugins=holding),
    _mutant("a lease that has grown is waited for as before", "K10, D1",
        (Lease.__init__, FIRST, "self.first = lease"),
        (Lease.left_primary, "self._wait(until,", "self._wait(min(until, now + stretched(self.first)),"),
        stress=CONFIGURED, plugins=holding),
    _mutant("nobody waits for leases of those who have vanished", "K10, D1",
        (Lease._wait, FIRST, "return"), stress=DEATHS, plugins=holding),
    _mutant("the grace period is forgotten at the next view", "K10, D3",
        (DlmService.view, FIRST, "self.replica.lease.grace_until = 0"),
        stress=DEATHS, plugins=holding),
    _mutant("who starts over waits for nobody's leases", "K10, D3",
        (Lease.entered_primary, FIRST, "return"), stress=DEATHS, plugins=holding),
    _mutant("private names of any age need not wait", "K10, D1",
        (Lease.left_primary, FIRST, "applied = 1 << 60"), stress=CALM, plugins=claiming),
    _mutant("a member forges receipts for packets that it lacks", "K10, D1",
        (receipts.on_receipt, "answer(e, ring)",
            "e.send(sender.node, encode_receipt(e.headers[RECEIPT], Receipt(ring.id, receipt.wanted, 0)))"),
        stress=CALM, plugins=unheard_stable),
    _mutant("the grace period does not mind drifting clocks", "K10, D3",
        (lease.stretched, FIRST, "return lease"), is_scripted=True),
    _mutant("a lease in a minority's ring", "K10",
        (Lease.installed, "view.primary and current", "True"), stress=CUT_OFF, plugins=holding),
    _mutant("a new life has the old generation", "D9",
        (Lease.new_generation, "self.generation += 1", "pass"), stress=AWAY, plugins=reading_late),
    _mutant("the goodbye comes before the handles end", "K11",
        (Departure.leave, "node.fencing.leaving()", "self._stop.phase = Phase.GOODBYE_DUE; return"), stress=LEAVES),
    _mutant("a purge takes what is held, at its delivery", "K11, D7",
        (Table._on_purge, FIRST, """
    node, _ = body
    for key, entry in sorted(self.names.items()):
        if entry.placement is SHARED and entry.resource and node in entry.resource.locks_per_node:
            entry.resource.remove_nodes([node], out)
            self.changed_names[key] = None
    return"""), stress=LEAVES, plugins=flagged),
    _mutant("an owner overtakes its own messages", "K12, A1",
        (PrivateNames._decides_alone, " or key in replica.outbox.under_way", ""),
        stress=PAUSES, plugins=sharing),
    _mutant("a publication is composed when the name is yielded", "K13, A3",
        (Replica.send, FIRST, """
    if kind is Kind.YIELD and (resource := self.table.local(body.key)):
        vars(self).setdefault("early", {})[body.key, body.epoch] = resource.encode()"""),
        (LockNode.outcomes, "effect.contents)",
            "vars(self.replica).get('early', {}).get((effect.key, effect.epoch), effect.contents))"),
        stress=BLIPS, plugins=queueing),
    _mutant("who goes while a name changes hands stays in its queue", "K13, A4",
        (Table.operate, "HANDOVER:\n        entry", "HANDOVER:\n        op.kind == Kind.END or entry"),
        stress=PAUSES, plugins=ending),
    _mutant("a name is given back whoever owns it by then", "A2",
        (Table._on_give_back, "_is_private_since(self.peek(key), sender, epoch)", "key in self.names"),
        stress=PAUSES, plugins=claiming),
    _mutant("a name has its own fence counter", "K14",
        (Table.refill_fences, FIRST, "self.last_fence = 0"), stress=CALM, plugins=visiting),
    _mutant("a node has its own range of fences", "K14, B2",
        (Table.make_private, "= FenceReserve()",
            "= vars(self).setdefault('ranges', {}).setdefault(key, FenceReserve())"),
        (Table._fast_lock, FIRST, "return False"),  # so that new names get their tokens there, too
        stress=PAUSES, plugins=ending),
    _mutant("a block of fences is taken from nobody's counter", "K14",
        (Table._more_fences, FIRST, "return count"), (FenceReserve.take_more, FIRST, "return count"),
        stress=CALM, plugins=keeping),
    _mutant("a kept lock is taken again whatever its lease says", "D9, K10",
        (CachedLocks.take, "entry.generation != lease[0] or now >= lease[1]", "False"),
        stress=AWAY, plugins=keeping_late),
    _mutant("a client reads its daemon's deadline by its own clock", "K10",
        (lease_page.clock_shift, FIRST, "return 0"), (lease_page.clock_changed, FIRST, "return False"),
        stress=DEATHS, plugins=elsewhere),
    _mutant("a node forgets how long it has promised a lease to a remote client", "K10",
        (Promise.answer, "max(self.until, came + span)", "0"), stress=CALM, plugins=remote),
    _mutant("a converting handle forgets that it may get another mode", "K11",
        (conversion.certain_mode, FIRST, "flags &= ~(Flag.ALTPR | Flag.ALTCW)"),
        stress=CALM, plugins=converting),
    _mutant("a node releases an idle lock without a word in the idle page", "K11",
        (idle_page.take_back, "(slot, 0, ", "(slot, serial, "), stress=CALM, plugins=keeping_late),
    _mutant("a client uses a cached lock without a word in the idle page", "K11",
        (idle_page.begin_use, "-(now * _USES + use)", "serial"), stress=CALM, plugins=keeping),
    _mutant("a broken lock is released before its holder knows", "K11",
        (TakenLocks._release_at, FIRST, "due = self._replica.now"), stress=LONG_CALM, plugins=breaking),
    _mutant("the lease of a broken lock is extended", "K11",
        (DlmService.lease, "session in self.own_leases", "False"), stress=LONG_CALM, plugins=breaking),
    _mutant("a broken lock has no mark in the idle page", "K11",
        (idle_page.mark_broken, FIRST, "return"), stress=LONG_CALM, plugins=breaking),
    _mutant("a joiner works with a table that is not whole", "K15",
        (Transitions._start_over, FIRST, "decision = ViewDecision()"), stress=DEATHS),
    _mutant("an agent whose result is unknown has fenced the node", "FENCED",
        (Fencing.spawned, "code == 0", "not code"), stress=AWAY, plugins=fencing),  # no agent hangs in it
    _mutant("losses are not told", "reported losses",
        (Replies.lose, "self._host.push(", "False and self._host.push("), stress=AWAY, plugins=holding),
    NO_ROLL_CALL,
    RingMutant("a node that returns from a stall believes the JOINs that have waited", "STALL",
        (time_budget.predates_return, FIRST, "return False"), stress=STALLS, plugins=_watched),
    RingMutant("a node that returns from a stall believes the grades that have waited", "STALL",
        (failure.fail, "failed -= time_budget.awaited(e)", "pass"), stress=STALLS, plugins=_watched),
)  # fmt: skip

KEPT = (
    Mutant("KEEP is answered before all members have it", "M1",
        (Confirmations.reply_when_stable, "wrote(self._replica.table.applied,", "wrote(0,")),
    Mutant("a kept lock ends with its node", "M2", (Resource.remove_nodes, "lock.kept is not None", "False")),
    Mutant("a kept lock ends with its session", "M2", (Resource.session_ended, "lock.kept is not None", "False")),
    Mutant("the end of a former session finds a lock that has moved", "M3",
        (Resource.session_ended, "self.locks.get(key)",
            "next((each for each in self.locks.values() if each.kept and each.key[2] == key[2]), None)")),
    Mutant("the parked locks of a name have one key", "M3", (kept_locks.park, "lock.fence)", "0)")),
    Mutant("expiry waits for no lease", "M4", (ParkedLocks._time_over, "replica.lease.all_over(now)", "now")),
    Mutant("expiry waits for no keep time", "M4", (ParkedLocks._time_over, "lock.kept.keep_ms +", "")),
    Mutant("a lock with a keep time is overdue as soon as it is parked", "M4",
        (WaitIndex.add, "not lock.kept.keep_ms", "True")),
    # Either guard is enough: a holder that hears of the move resumes its lock again.
    Mutant("a late RESUME takes a lock from its holder in silence", "M5",
        (kept_locks.resume, "op.flags <= old.kept.move", "old.kept.move == SEALED"),
        (Replies.outcome, 'self.lose(handle, "moved")', "pass")),
    Mutant("RESUME is answered before all members have it", "M6",
        (Replies.outcome, "handle.after = self.", "handle.after = 0 if handle.resuming else self.")),
    Mutant("leases count from a place that has the lock no longer", "M7",
        (Kept.check, "last_lease, keep_us, has_left", "deadline, keep_us, bool(self.lost)")),
    Mutant("a kept handle outlives the socket that its client has closed", "M7",
        (states.validity, "if has_hung_up:", "if False:")),
    Mutant("a handle whose time has run out is resumed", "M8", (states.is_proof, FIRST, "return True")),
    Mutant("a break waits for no keep time", "M9", (TakenLocks._seal, "stretched(keep)", "0")),
    Mutant("the end of the session ends a break", "M9",
        (TakenLocks.close, "self._forget(which)", "self._release(which)")),
    Mutant("a forced release drops kept locks", "M9",
        (lockspace_messages.on_forced_release, "table.waits.has_kept(space.prefix)", "False")),
    Mutant("a table that begins empty waits for no keep time", "M9", (KeepTime._wait_in, FIRST, "return 0")),
    Mutant("a node that joins an empty table waits for no keep time", "M9",
        (KeepTime._wait_in, "rest and stretched(rest)", "0")),
    Mutant("a keep time is forgotten as soon as it is lowered", "M9",
        (KeepTime._store, FIRST, "longest = self.setting")),
    Mutant("a conversion is answered before all members have it", "M10",
        (Replies.outcome, "handle.after = self.", "handle.after = 0 if not handle.resuming else self.")),
    Mutant("a conversion without a reply has failed", "M10",
        (conversion.Conversion._goes_on, FIRST, "return False")),
    Mutant("the table steps back before the handle", "M11", (Keeper._step_back, "self.forget(kept)", "pass")),
)  # fmt: skip
