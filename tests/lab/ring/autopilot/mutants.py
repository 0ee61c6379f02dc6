"""Bugs on purpose in the decisions of autopilot.

Each mutant fixes some options of the plan, so that its case is frequent.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from tests.lab.mutant import Change, Mutant
from tests.lab.outcome import Outcome
from tests.lab.ring.autopilot.plan import Plan, draw
from tests.lab.ring.autopilot.seeds import run_seed
from tests.lab.ring.simulator.options import SECOND
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.management.autopilot import duties, non_voters, rules, seeker
from vsync.cluster.management.autopilot.duties import Duties
from vsync.cluster.management.autopilot.rules import Absences
from vsync.cluster.management.autopilot.seeker import Seeker
from vsync.cluster.seeds.search import Search
from vsync.cluster.seeds.supervisor import Supervisor

_Options = dict[str, Any]


class PlannedMutant(Mutant):
    """``rule`` is the one that it must break, and ``options`` replace those that a seed draws."""

    def __init__(self, name: str, rule: str, options: _Options, *changes: Change) -> None:
        super().__init__(name, rule, *changes)
        self._options = options

    def plan(self, seed: int) -> Plan:
        return replace(draw(seed), **self._options)

    def run(self, seed: int, usual: Callable[[int], Outcome]) -> Outcome:
        return run_seed(self.plan(seed))


def _founding(*faults: str, **more: Any) -> _Options:
    usual: _Options = {"expect": 3, "seeds": 3, "others": 0, "dns": True, "split_seeds": False, "reckless": False}
    usual |= {"voters": 0, "no_vote": 0, "outdated": 0.0, "routine": (), "ending": ""}
    return {**usual, "founding_faults": faults, "scaling_faults": (), **more}


def _scaling(*faults: str, **more: Any) -> _Options:
    calm = {"wrong_seeds": 0.0, "lost_calls": 0.0, "step_faults": 0.0, "slowest_call": 5_000}
    usual = {"seeds": 4, "remove_after": 5 * SECOND, "scaling_interval": 3 * SECOND, "leave_on_stop": 0.0}
    return {**_founding(), **calm, **usual, "scaling_faults": faults, **more}


def _ending(name: str, **more: Any) -> _Options:
    return _scaling(**{"seeds": 3, "remove_after": 0, "ending": name, **more})


_STORM = _founding(*["kill", "partition"] * 3, seeds=4, wrong_seeds=0.6, lost_calls=0.05, slowest_call=50_000)
_LOST_REPLIES = _scaling(*["add"] * 4, expect=1, seeds=1, lost_calls=0.4, wrong_seeds=0.6, step_faults=0.2)
_FORGOTTEN = _scaling(*["forget"] * 4, "add", expect=1, seeds=2, reckless=True, scaling_interval=SECOND // 4)
_ROLLOUT = _scaling(seeds=3, remove_after=0, routine=("replace_hosts",))
_STANDBYS = _scaling(seeds=3, remove_after=0, voters=3, routine=("add_standbys", "restart_hosts", "lose_standbys"))
_REINSTALLED = _ending("reinstalled_seeds")
_IN_TURN = _scaling(seeds=3, voters=3, settle=SECOND, routine=("add_standbys", "stop_voters_in_turn"))
_TOGETHER = {**_IN_TURN, "routine": ("add_standbys", "stop_all_together")}
_LEAVING = {"leave_on_stop": 1.0, "settle": SECOND}

MUTANTS = (
    PlannedMutant("a silent seed counts as one without a cluster", "AUTO-FOUND", {**_STORM, "expect": 2},
        (Seeker._obstacle, "return answer\n", "continue\n")),
    PlannedMutant("a former member among the seeds does not prevent a founding", "AUTO-FOUND", _FORGOTTEN,
        (Seeker._obstacle, "isinstance(answer, Former) and not", "False and not")),
    PlannedMutant("a member among the seeds does not prevent a founding", "AUTO-FOUND",
        _scaling("add", expect=1, seeds=1),
        (Seeker.decide, "if isinstance(each, Running)}", """if isinstance(each, Running)
            and self.pledge.founding and each.cluster == self.pledge.founding.cluster}""")),
    PlannedMutant("fewer hosts than expected found a cluster", "AUTO-FOUND", {**_STORM, "wrong_seeds": 1.0},
        (Seeker._obstacle, "len(hosts) < own.autopilot.expect", "False")),
    PlannedMutant("the proposer does not wait for the commitments", "AUTO-FOUND", _STORM,
        (Seeker._as_committed, "if all(others[host]", "if any(others[host]")),
    PlannedMutant("a host commits although its seeds name other hosts", "AUTO-FOUND", {**_STORM, "expect": 2},
        (Seeker._as_uncommitted, "each.sees != self._sees", "False"),
        (Seeker._still_fits, "founding.hosts == self._sees", "{*founding.hosts} <= {*self._sees}"),
        (Seeker._as_committed, "other.sees != founding.hosts or ", "")),
    PlannedMutant("a former member founds a cluster", "AUTO-FORMER", _FORGOTTEN,
        (Seeker._obstacle, "if self.pledge.former:", "if False:")),
    PlannedMutant("a former member greets as a newcomer", "AUTO-FORMER", _LOST_REPLIES,
        (Seeker.greeting, "self.pledge.former or ", "")),
    PlannedMutant("a host asks to enter before it has stored that", "AUTO-FORMER", _LOST_REPLIES,
        (Seeker._enter, "not self.pledge.host or not self.pledge.former", "False")),
    PlannedMutant("only the proposer has a vote at first", "AUTO-FIRST", _founding(),
        (Seeker._propose, "each.host not in no_vote", "node == 1"),
        (seeker._is_peer, "int(not no_vote)", "peer.votes")),
    PlannedMutant("a host gives up its commitment when the proposer is silent", "AUTO-FORMS",
        {**_STORM, "wrong_seeds": 0.0, "lost_calls": 0.1, "seeds": 3},
        (Seeker._as_committed, "proposer is not None and proposer", "proposer is None or proposer")),
    PlannedMutant("a host stays committed to a proposal that was withdrawn", "AUTO-FORMS",
        {**_STORM, "wrong_seeds": 0.0, "lost_calls": 0.1, "seeds": 3},
        (Seeker._as_committed, "proposer.founding != founding", "False")),
    PlannedMutant("a proposer does not withdraw when its seeds change", "AUTO-FORMS",
        {**_STORM, "wrong_seeds": 1.0, "expect": 2, "seeds": 3},
        (Seeker._as_committed, "not self._still_fits(own, founding):\n        return self._withdraw()",
            "founding.hosts != self._sees:\n        return Wait('')")),
    PlannedMutant("a renumbered node runs before its move", "AUTO-MOVE", _scaling("renumber"),
        (Seeker._as_node, "own.addresses == stored.own.addresses", "True")),
    PlannedMutant("a renumbered node never asks to move", "AUTO-HEALS", _scaling("renumber", remove_after=0),
        (Seeker._as_node, "Verdict.LISTED in verdicts", "False")),
    PlannedMutant("a clone waits for the place of its original", "AUTO-HEALS", _scaling("clone"),
        (Seeker._as_node, "each.who == self._identity", "False")),
    PlannedMutant("a retired node does not enter again", "AUTO-HEALS", _scaling("isolate"),
        (Seeker._as_node, "each.verdict is Verdict.MAY_ENTER", "False")),
    PlannedMutant("a renumbered host ignores the removal of its node", "AUTO-RETURN", _scaling("expel", "expel"),
        (Seeker._as_node, "if Verdict.REMOVED in verdicts:",
            "if Verdict.REMOVED in verdicts:\n        return self._enter(own, running, None)\n    if False:")),
    PlannedMutant("a host keeps the id with which it has entered", "AUTO-RETURN",
        _scaling("expel", "expel", seeds=3, others=2),
        (Seeker._as_node, "not pledge.former or (pledge.host and", "not pledge.former or (False and")),
    PlannedMutant("a node that an operator has removed may enter", "AUTO-RETURN", _scaling("expel"),
        (rules.verdict, "not was.node or is_retired", "True or is_retired")),
    PlannedMutant("a host that has missed the reply to its move is refused", "AUTO-HEALS",
        _scaling("renumber", "renumber", lost_calls=0.4),
        (rules.verdict, "is_retired or has_entered", "False")),
    PlannedMutant("a removed node is not retired", "AUTO-HEALS", _scaling("isolate"),
        (rules.next_duty, "_retiring(_with(store, stopping=rest), who)", "_with(store, stopping=rest)")),
    PlannedMutant("a node whose address was taken is not retired", "AUTO-HEALS",
        _scaling(*["renumber"] * 4, seeds=5, scaling_interval=SECOND // 10),
        (rules.enter, "_retiring(store, old)", "store")),
    PlannedMutant("a host does not replace the dead node at its address", "AUTO-HEALS",
        _scaling("wipe", remove_after=0),
        (rules.enter, "replaces = at_address or", "replaces = 0 or")),
    PlannedMutant("a node is removed before its time", "AUTO-REMOVE", _scaling("isolate"),
        (Absences.longer_than, "now - since >= time", "now - since >= time - 1000")),
    PlannedMutant("a node is removed although no time is set", "AUTO-REMOVE", _scaling("isolate", remove_after=0),
        (rules.next_duty, " if autopilot.remove_after_ms else []", "")),
    PlannedMutant("time without a quorum counts as absence", "AUTO-REMOVE",
        _scaling("scale_down", "isolate", scaling_interval=2 * SECOND),
        (Absences.observe, " if is_primary}", "}")),
    PlannedMutant("a return does not end an absence", "AUTO-REMOVE", _scaling(*["stop"] * 6),
        (Absences.observe, "self._since = {", "self._since |= {")),
    PlannedMutant("a node that has resigned is removed while it runs", "AUTO-REMOVE", _scaling("stop", **_LEAVING),
        (rules._may_remove, " or who.node in standing.present", "")),
    PlannedMutant("a removal leaves too few voters", "AUTO-FLOOR", _scaling("isolate", seeds=3),
        (rules._may_remove, "other_voters >= least_voters", "True")),
    PlannedMutant("a successor never gets the vote of a dead node", "AUTO-HEALS", _scaling("replace", seeds=3),
        (duties._next_step, "if needs_successor", "if False")),
    PlannedMutant("a vote is handed over only with the removal", "AUTO-HEALS", _ROLLOUT,
        (duties.next_change, "HANDOVER_MS", "store.autopilot and store.autopilot.remove_after_ms or 1 << 40")),
    PlannedMutant("a vote is handed over immediately", "AUTO-VOTE", _ROLLOUT,
        (duties.next_change, "HANDOVER_MS", "1")),
    PlannedMutant("a newcomer is ready before the handover", "AUTO-QUORUM", _ROLLOUT,
        (duties.is_pending, "if _may_take_votes(soon, store)", "if False")),
    PlannedMutant("a voter that returns is ready before it has its vote", "AUTO-QUORUM", _STANDBYS,
        (duties.is_pending, "return _next_step(", "return bool(standing.absent) and _next_step(")),
    PlannedMutant("voters that stop together give the standbys no votes", "AUTO-QUORUM",
        _scaling(seeds=3, voters=3, routine=("add_standbys", "stop_voters"), **_LEAVING),
        (rules._vote_for_standby, "if not are_enough or", "if True or")),
    PlannedMutant("a voter that returns stays without a vote", "AUTO-HEALS", _STANDBYS,
        (duties._next_step, "if not each.gets else", "if False else")),
    PlannedMutant("every joiner votes despite the limit", "AUTO-HEALS", _scaling("add", seeds=3, voters=3),
        (duties._target, "autopilot.voters or None", "None")),
    PlannedMutant("the youngest nodes vote", "AUTO-HEALS", _scaling("add", voters=3),
        (duties._target, "autopilot.manual, node)", "autopilot.manual, -node)")),
    PlannedMutant("surplus voters keep their votes", "AUTO-HEALS", _founding(seeds=5, voters=3),
        (duties._losses, "if has_surplus and all(", "if False and all(")),
    PlannedMutant("an absent voter loses its vote without a successor", "AUTO-VOTE",
        _scaling("isolate", seeds=3), (duties._losses, " if has_surplus or has_successor]", "]")),
    PlannedMutant("a vote is handed over in an overridden view", "AUTO-VOTE",
        _ending("override_beside_a_standby", voters=4),
        (duties._may_take_votes, " and not standing.overridden", "")),
    PlannedMutant("a vote is handed over during a stop", "AUTO-VOTE",
        _scaling("isolate", "stop", voters=3, scaling_interval=SECOND, leave_on_stop=1.0, settle=6 * SECOND),
        (duties._may_take_votes, " and not _stopping(standing, store)", "")),
    PlannedMutant("a vote that an operator has given is taken", "AUTO-VOTE", _scaling("promote", voters=3),
        (KeyStore.updated, "*lapsed, ", "")),
    PlannedMutant("a founder with --no-vote has a vote", "AUTO-NEVER", _founding(no_vote=2),
        (Seeker._without_vote, "return others", "return set() and others"),
        (seeker._is_peer, "int(not no_vote)", "1")),
    PlannedMutant("a joiner with --no-vote gets a vote", "AUTO-NEVER", _scaling("add", no_vote=2),
        (Seeker._enter, "if own.no_vote else", "if False else")),
    PlannedMutant("a node that never votes gets a vote after its removal", "AUTO-NEVER",
        _scaling("withhold", "withhold", *["isolate"] * 4, seeds=5),
        (rules.next_duty, "non_voters.noted(node_list, store, who)", "store")),
    PlannedMutant("a node that never votes gets a vote after its resignation", "AUTO-NEVER",
        _scaling("withhold", "withhold", *["stop"] * 4, seeds=5, **_LEAVING),
        (rules.resign, "non_voters.noted(", "(lambda nodes, store, who: store)(")),
    PlannedMutant("one of three voters gives up voting", "AUTO-NEVER", _scaling("withhold", seeds=3),
        (non_voters._check_others, "if (others :=", "if False and (others :=")),
    PlannedMutant("a member ignores a new --no-vote", "AUTO-HEALS", _scaling("withhold"),
        (Supervisor._must_stop, "if is_primary and self._wishes().no_vote:", "if False:")),
    PlannedMutant("voters that are stopping count as staying", "AUTO-RESIGN", _scaling("stop_all", **_LEAVING),
        (rules.resign, "peer.node not in stopping]", "peer.node != node]")),
    PlannedMutant("absent voters count as staying", "AUTO-RESIGN",
        _scaling("isolate", "stop", "stop", scaling_interval=SECOND, **_LEAVING),
        (rules.resign, "in standing.members if", "in standing.node_list.peers if")),
    PlannedMutant("a node that restarts before its removal stays without a vote", "AUTO-HEALS",
        _scaling("stop_all", "stop_all", seeds=5, leave_on_stop=0.5, settle=1_000),
        (rules.next_duty, "if has_restarted:", "if False:")),
    PlannedMutant("a revoked secret stays in force", "AUTO-SECRET", _scaling("revoke"),
        (rules.configured, "secret=secret, revoked=(*before.revoked, *former)", "revoked=('',)")),
    PlannedMutant("a silent IPv6 address counts as an alias", "AUTO-FOUND",
        {**_STORM, "expect": 1, "seeds": 2, "wrong_seeds": 1.0, "dual_stack": True},
        (seeker._without_aliases, "address in aliases", "address.startswith('[')")),
    PlannedMutant("an alias of another host prevents the founding", "AUTO-FORMS", _founding(dual_stack=True),
        (Seeker.greeting, "own.aliases", "()")),
    PlannedMutant("a removed node starts in spite of the verdict", "AUTO-OUT", _ending("removed_hosts_return"),
        (Seeker._as_node, "if self.is_dismissed else", "if False else")),
    PlannedMutant("a host forgets the verdict when its seed falls silent", "AUTO-OUT",
        _ending("removed_hosts_return"),
        (Seeker._hear, "(self._newest, *seeds)", "seeds")),
    PlannedMutant("a node with a quorum ignores the verdict", "AUTO-OUT", _ending("removed_hosts_return_unseen"),
        (Seeker.review, "if self.is_dismissed or", "if False or")),
    PlannedMutant("an older node list stops a node", "AUTO-STOP", _ending("override_beside_the_majority"),
        (seeker.is_newer, " or theirs.version <= ours.version", "")),
    PlannedMutant("a node list of another branch stops a node", "AUTO-STOP",
        _ending("both_sides_remove_each_other"),
        (seeker.is_newer, "return not any(", "return True or not any(")),
    PlannedMutant("the node list of another cluster stops a node", "AUTO-STOP",
        _ending("second_cluster", expect=1),
        (seeker.is_newer, " or seed.cluster != stored.store.cluster", "")),
    PlannedMutant("another cluster among the seeds is not reported", "AUTO-ALARM", _ending("second_cluster"),
        (seeker.conflict, 'return "other_cluster"', "return None")),
    PlannedMutant("a verdict that may not stop a node is not reported", "AUTO-ALARM",
        _ending("override_beside_the_majority"),
        (seeker.conflict, "seed.verdict is not Verdict.LISTED or ", "")),
    PlannedMutant("the other side is not told of a conflict", "AUTO-ALARM", _ending("second_cluster"),
        (Seeker.question, "if kind else", "if False else")),
    PlannedMutant("a clone of the only node moves although its seeds name another host", "AUTO-MOVE",
        _ending("only_node_moves", expect=1, seeds=1),
        (Seeker._as_node, " and set(seeds) <= set(own.addresses)", "")),
    PlannedMutant("the only node never accepts a new address", "AUTO-HEALS",
        _ending("only_node_moves", expect=1, seeds=1),
        (Seeker._as_node, "if is_alone and", "if False and")),
    PlannedMutant("seeds that a member has called found a cluster", "AUTO-CALLED", _REINSTALLED,
        (Search._with_caller, "if self._runtime.now() < until", "if False")),
    PlannedMutant("a call is forgotten too early", "AUTO-CALLED", _REINSTALLED,
        (Search._answer, "+ CALLED_S", "+ CALLED_S / 2")),
    PlannedMutant("a member calls a missing seed only with its rounds", "AUTO-CALLED",
        {**_REINSTALLED, "ask": 30 * SECOND}, (Search.call_missing_seeds, "if seeds and", "if False and")),
    PlannedMutant("a seed that has answered is never missed", "AUTO-CALLED",
        {**_REINSTALLED, "ask": 30 * SECOND},
        (Search.call_missing_seeds, "self._node_at.get(address) not in members", "address not in self._node_at")),
    PlannedMutant("a call prevents the founding forever", "AUTO-FORMS", _REINSTALLED,
        (Search._with_caller, "if self._runtime.now() < until", "if until")),
    PlannedMutant("a caller without a quorum delays a founding", "AUTO-FORMS", _founding(),
        (Seeker.question, "if has_quorum else", "if True else")),
    PlannedMutant("a stop that ends the quorum gives the standbys no votes", "AUTO-QUORUM", _IN_TURN,
        (Duties.keep_quorum, "return rules.may_need_standby(", "return False and rules.may_need_standby(")),
    PlannedMutant("a stop counts on a voter that has just exited", "AUTO-QUORUM", _IN_TURN,
        (Duties.keep_quorum, "if standing.may_be_outdated:", "if False:")),
    PlannedMutant("a stop that leaves a quorum gives the standbys votes", "AUTO-STANDBY", _IN_TURN,
        (rules._vote_for_standby, "or margin > 0:", "or not waiting:")),
    PlannedMutant("a stopping voter does not wait for the stops of the standbys", "AUTO-STANDBY", _TOGETHER,
        (Duties.keep_quorum, "Announcements(me, SETTLE_S)", "Announcements(me, 0)")),
)  # fmt: skip
