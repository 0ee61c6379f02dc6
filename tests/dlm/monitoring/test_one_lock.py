"""Chains of waits in the view of one lock, without a daemon."""

from __future__ import annotations

from dlm.monitoring.one_lock import LockAddress, reasons

NODES = {1: "a", 2: "b"}


def lock(program, name, space="default", **more):
    owner = {"node": 1, "session": program, "h": name, "pid": 1, "program": program}
    return {**owner, "space": space, "name": name, "mode": "EX", "asked": "EX", "held_us": None, **more}


def wait(program, name, *by, again=False, space="default"):
    return lock(program, name, space, by=by, again=again, others=0, waited_us=1)


def holds(program, name, *then):
    return lock(program, name, how="holds", then=then)


def explained(*waits, withheld=()):
    return reasons(NODES, {"waits": waits, "withheld": withheld}, {"default"})


def test_an_address_holds_any_name():
    address = LockAddress("a/b %#", bytes(range(256)))
    assert LockAddress.parse(address.path) == address


def test_a_chain_ends_at_a_lockspace_that_is_not_shown():
    secret = wait("q", b"salaries", holds("boss", b"salaries"), space="closed")
    (blocker,) = explained(wait("p", b"x", holds("q", b"x", secret)))["blockers"]
    assert blocker["then"] == [{"closed": True}]


def test_a_cycle_is_marked_where_it_closes():
    second = wait("q", b"y", holds("p", b"y", wait("p", b"x", again=True)))
    step, seen = {"by": explained(wait("p", b"x", holds("q", b"x", second)))["blockers"]}, []
    while step["by"]:
        (step,) = step["by"][0]["then"]
        seen.append((step["name"], step["cycle"]))
    assert seen == [(b"y", False), (b"x", False), (b"y", True)]


def test_a_reason_has_the_names_of_nodes():
    reason = {"text": "nodes 1, 2 vanished: 1.2 s left", "nodes": [1, 2], "remedy": ""}
    assert explained(withheld=[reason])["withheld"][0]["text"] == "a, b vanished: 1.2 s left"
