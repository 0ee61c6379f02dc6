"""Says where the lock table of a new membership comes from, for the status and the log."""

from __future__ import annotations

from collections.abc import Callable

from dlm.table.copies.provisional import newest_table_view
from dlm.table.copies.saved_table import saved_summaries
from dlm.table.copies.surviving_state import ViewDecision
from dlm.types.status import TableOrigin
from vsync.quorum.policy import newest_primary
from vsync.types.views import NO_RING, View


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
