"""Under policy ``manual`` a counter never repeats a number silently, whichever nodes an operator names."""

from __future__ import annotations

import pytest

from tests.manual.desk import Desk


def add(desk, at):
    """Return the counter's value after an addition, or the code of the error."""
    while "retry" in (reply := desk.call(at, "dlm", "count", name=b"n/counter", amount=1)):
        desk.sim.advance(1)
    return int(reply["value"]) if "value" in reply else reply["code"]


def test_a_node_that_was_left_out_has_its_facts_in_doubt():
    desk = Desk()
    desk.crash(3)
    desk.set(1, 1, 2)
    assert add(desk, 1) == 1
    desk.crash(1, 2)
    desk.start(1, 2)
    assert add(desk, 1) == 2
    desk.crash(1, 2)
    desk.start(3)
    assert desk.set(3, 3, off=[1, 2])["primary"]
    assert add(desk, 3) == "outdated"


@pytest.mark.parametrize("origin", ["not_saved", "saved"])
def test_one_of_two_nodes_cannot_know_after_its_restart_whether_the_other_has_continued(origin):
    desk = Desk(2)
    desk.call(1, "nodes", "configure", settings={"timing.keep_ms": 1000})
    assert add(desk, 1) == 1
    desk.sim[2].leave() if origin == "saved" else desk.sim.crash(2)
    desk.sim.advance(4)
    desk.set(1, 1, off=[2])
    assert add(desk, 1) == 2
    desk.crash(1)
    desk.start(2)
    assert desk.set(2, 2, off=[1])["primary"]
    assert desk.sim[2].core.by_name["dlm"].table_origin["code"] == origin
    assert add(desk, 2) == "outdated"
    assert desk.call(2, "dlm", "accept_loss") == {"accepted": True}
    assert add(desk, 2) == 2
