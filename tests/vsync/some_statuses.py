"""Made-up statuses for the tests of ``vsync.monitoring.health``."""

S = 1_000_000
NODES = dict(enumerate("abcdefg", 1))


def cluster(votes=(1, 1, 1), absent="", primary=True, cause=None, seen=None, policy="majority", tie_breaker=False):
    """Return the status of node a.

    ``cause``: why the nodes in ``absent`` are. ``seen``: who answers at their join ports, in a managed cluster.
    """
    nodes = [
        {"id": node, "name": NODES[node], "member": NODES[node] not in absent, "votes": each}
        | {"address": f"10.0.0.{node}:7410", "local": node == 1}
        for node, each in enumerate(votes, 1)
    ]
    members, away = ([row["id"] for row in nodes if row["member"] is is_member] for is_member in (True, False))
    problem = None if primary else {"code": "no_quorum", "cause": "some votes", "hint": ""}
    status = {
        "node": {"id": 1, "name": "a"},
        "view": {"primary": primary},
        "since_us": 60 * S,
        "quorum": {"why": "some votes", "policy": policy, "auto_tie_breaker": tie_breaker, "problem": problem},
        "nodes": nodes,
        "ring": {"refused": []},
        "transport": {"name": "zmq", "links": []},
        "services": {"dlm": {}},
        "facts": [_facts(node, members) for node in members],
        "absent": [{"id": node, "cause": cause, "text": cause} for node in away if cause],
    }
    if seen:
        status["key_store"] = key_store(join_ports=[{"node": node, "seen": seen} for node in away])
    return status


def key_store(**more):
    return {"present": True, "changing_key": False, "trouble": "", "votes_due": [], "votes_settled": True, **more}


def _facts(node, members):
    return {
        "id": node, "name": NODES[node], "fresh": True, "age_us": 0, "version": "1.0", "uptime_us": 60 * S,
        "hears": [other for other in members if other != node], "links_down": [], "clock_offset_us": 0,
        "pauses": {"last_ago_us": None}, "disk": {"state": "ok"}, "descriptors": {"short": False}, "ended": None,
    }  # fmt: skip
