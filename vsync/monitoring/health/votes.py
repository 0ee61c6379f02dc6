"""Checks that the votes let the cluster survive the failure of any one member.

Two members cannot survive a failure without fencing, so only three or more are judged.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from vsync.monitoring.health.finding import Details, Diagnosis, is_primary, names, quorum_code, warning
from vsync.types.status.node import NodeRow, Status

LEAST_MEMBERS = 3
SETTLING_US = 30_000_000  #: after a join, the next change of votes follows each view within this time
MOST_CHANGES = 10  #: of one vote each, in one remedy


def check(status: Status) -> Iterator[Diagnosis]:
    """Return at most one diagnosis. A view that is not primary by its votes has a graver one."""
    if not is_primary(status) or quorum_code(status) or _is_settling(status):
        return
    status = _of_listed_nodes(status)
    members = sum(row["member"] for row in status["nodes"])
    needed = needed_members(status) if members >= LEAST_MEMBERS else []
    votes = ", ".join(f"{row['name']} {row['votes']}" for row in status["nodes"] if row["member"])
    risk = f"the cluster would lose its quorum if {' or '.join(needed)} failed"
    if held_back := _held_back(status):
        cause = f"auto_tie_breaker holds back the vote of {names(status, held_back)}"
        yield warning("quorum", "votes_held_back", f"{cause}, so {risk}" if needed else cause)
    elif needed:
        absent = [row["name"] for row in status["nodes"] if not row["member"]]
        yield warning(
            "quorum", "quorum_at_risk", f"{risk} (votes of the members: {votes})", *absent, **_cure(status)
        )


def _is_settling(status: Status) -> bool:
    """True while a managed cluster assigns the votes of new nodes. One that is stuck there is judged as it is."""
    store = status.get("key_store")
    return store is not None and not store["votes_settled"] and (status["since_us"] or 0) < SETTLING_US


def _of_listed_nodes(status: Status) -> Status:
    """Under ``manual`` each failure stops the cluster by design, so ask whether an operator could continue.

    That takes a majority of the listed nodes, which is the rule of ``last_man_standing``.
    """
    if status["quorum"]["policy"] != "manual":
        return status
    listed = [row for row in status["nodes"] if row["name"] not in not_named(status)]
    return {**status, "nodes": listed, "quorum": {**status["quorum"], "policy": "last_man_standing"}}


def _held_back(status: Status) -> list[int]:
    """Return the members that wait for a vote because of the tie-breaker. The second node waits on purpose."""
    store, nodes = status.get("key_store"), status["nodes"]
    if not (store and store["present"] and store["votes_settled"] and status["quorum"]["auto_tie_breaker"]):
        return []
    is_complete = len(nodes) >= LEAST_MEMBERS and all(row["member"] for row in nodes)
    return [row["id"] for row in nodes if is_complete and row["id"] in store["votes_due"]]


def _cure(status: Status) -> Details:
    """Return which changes of votes remove the risk, and whether the return of the absent nodes would, too."""
    is_complete = all(row["member"] for row in status["nodes"])
    everyone: Status = {**status, "nodes": [{**row, "member": True} for row in status["nodes"]]}
    # The tie-breaker forbids most changes of votes, and can be switched off only while all nodes are members.
    tie_breaker = status["quorum"]["auto_tie_breaker"]
    return {
        "vote_changes": _vote_changes(status) if is_complete or not tie_breaker else [],
        "tie_breaker": tie_breaker,
        "return_suffices": not needed_members(everyone),
    }


def _vote_changes(status: Status) -> list[tuple[str, int]]:
    """Return changes towards one vote for each member, until none is needed; nothing if that would not suffice.

    Each change moves one vote, so that the majorities overlap. Votes are given first and taken away last, so the
    members never have fewer than at the beginning or at the end, and keep their quorum.
    """
    votes = {row["name"]: row["votes"] for row in status["nodes"] if row["member"]}
    if _is_at_risk(status, dict.fromkeys(votes, 1)):
        return []
    changes: list[tuple[str, int]] = []
    while _is_at_risk(status, votes) and len(changes) < MOST_CHANGES:
        name = max(votes, key=lambda name: (votes[name] == 0, votes[name]))
        votes[name] += -1 if votes[name] else 1
        changes.append((name, votes[name]))
    return changes


def _is_at_risk(status: Status, votes: dict[str, int]) -> bool:
    """True if the quorum needed one of the members, given these votes for them."""
    nodes = [row.copy() for row in status["nodes"]]
    for row in nodes:
        row["votes"] = votes.get(row["name"], row["votes"])
    return bool(needed_members({**status, "nodes": nodes}))


# -- margin ----------------------------------------------------------------------------------------------------
# How many members may still fail before the quorum is lost. The quorum policy itself judges each case.


class Margin(NamedTuple):
    """The numbers hold whichever members fail."""

    at_once: int
    in_turn: int  #: if a new view is formed after each failure
    needed: list[str]  #: members of which each one ends the quorum by failing
    text: str  #: follows the number ``at_once``


def margin(status: Status) -> Margin | None:
    """Return ``None`` if the view is not primary."""
    if status["view"] is None or not status["view"]["primary"]:
        return None
    members, needed, policy = _worst_first(status), needed_members(status), status["quorum"]["policy"]
    if policy == "manual":
        return Margin(0, 0, needed, "if a listed node fails, locks wait until vsync view set excludes it")
    at_once = in_turn = 0
    while _goes_on(status, members, members[at_once + 1 :]):
        at_once += 1
    # One after another it is worst if the heaviest member fails last, when it has the largest part of the votes.
    while (rest := members[in_turn + 1 :]) and _goes_on(status, [members[0], *rest], rest):
        in_turn += 1
    if needed:
        text = f"the quorum needs {'every member' if len(needed) == len(members) else ', '.join(needed)}"
    elif in_turn > at_once:
        text = f"simultaneously, or {in_turn} one after another"
    else:
        text = "any member may fail" if at_once == 1 else f"any {at_once} members may fail"
    if at_once and policy in ("two_node", "none"):
        text += "; locks need STONITH, or unsafe = true"
    if at_once and "corosync" in status.get("transport", {}):
        text += ", if corosync keeps its quorum"
    return Margin(at_once, in_turn, needed, text)


def needed_members(status: Status) -> list[str]:
    """Return the members of a primary view without any one of which the next view would not be primary."""
    members = _worst_first(status)
    if status["quorum"]["policy"] == "manual":
        return [row["name"] for row in members if row["name"] not in not_named(status)]
    return [row["name"] for row in members if not _goes_on(status, members, [r for r in members if r is not row])]


def not_named(status: Status) -> Sequence[str]:
    """Return the nodes that the manual membership list leaves out."""
    return status["services"].get("nodes", {}).get("manual", {}).get("not_named", ())


def _worst_first(status: Status) -> list[NodeRow]:
    """Return the members: those with most votes first, and among equals the lowest id, which may break a tie."""
    return sorted((row for row in status["nodes"] if row["member"]), key=lambda row: (-row["votes"], row["id"]))


def _goes_on(status: Status, before: Sequence[NodeRow], rest: Sequence[NodeRow]) -> bool:
    """True if ``rest`` is primary after a primary view of ``before``."""
    from vsync.quorum.policy import evaluate, policy_flags  # only here, or ``vsync status`` would load it
    from vsync.types.views import NO_RING, Entry, Member, QuorumConfig, RingId

    last_primary = RingId(seq=1, rep=1)
    quorum, nodes = status["quorum"], status["nodes"]
    flags = policy_flags(QuorumConfig(quorum["policy"], auto_tie_breaker=quorum["auto_tie_breaker"]))
    stored = ((last_primary, tuple(sorted((row["id"], row["votes"]) for row in before))),)
    expected = sum(row["votes"] for row in nodes)
    first = min((row["id"] for row in nodes if row["votes"]), default=0)
    entries = {
        row["id"]: Entry(
            Member(row["id"], 1), NO_RING, row["votes"], {}, expected_votes=expected, last_primary=last_primary,
            cluster_id=1, voter_sets=stored, nodes=len(nodes), first=first, policy=int(flags),
        )
        for row in rest
    }  # fmt: skip
    return bool(entries) and evaluate(entries).primary
