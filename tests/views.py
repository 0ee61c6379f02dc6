"""What a status says about view changes, for tests that must also pass on a busy machine."""


def is_at_rest(status):
    """Return whether the node has a view and is not forming the next one.

    During a view change, the status still has the old view, but may already have the new nodes and votes.
    """
    view, ring = status.get("view"), status.get("ring")
    return bool(view) and (ring["state"], ring["ring"]) == ("operational", view["id"])
