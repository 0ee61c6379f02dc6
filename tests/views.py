"""What a status says about view changes, for tests that must also pass on a busy machine."""

from vsync.ring.states import Reason

#: The reasons for which a ring forms again if one of its daemons gets no CPU time.
_OF_LOAD = (Reason.TOKEN_LOST, Reason.STALLED, Reason.SICK)


def is_at_rest(status):
    """Return whether the node has a view and is not forming the next one.

    During a view change, the status still has the old view, but may already have the new nodes and votes.
    """
    view, ring = status.get("view"), status.get("ring")
    return bool(view) and (ring["state"], ring["ring"]) == ("operational", view["id"])


def disturbance(status, view_id):
    """Return the view that followed ``view_id`` unless load explains it. Later views may be its consequences."""
    history = status["history"]
    place = [view["id"] for view in history].index(view_id)
    for view in history[place + 1 : place + 2]:
        first_reason = view["reason"].partition("; ")[0]
        if not any(reason.value in first_reason for reason in _OF_LOAD):
            return view
    return None
