"""How many members may still fail before the quorum is lost. The quorum policy itself judges each case."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from vsync.types.status.node import NodeRow, Status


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
