"""The judge of the witnesses notices each kind of fault."""

import pytest

from tests.platforms.verdict import faults


def turn(begin, end, fence):
    return {"event": "turn", "begin": begin, "end": end, "fence": fence}


@pytest.mark.parametrize(
    ("event", "may_suspend", "found"),
    [
        (turn(1, 2, fence=4), False, []),
        (turn(4, 6, fence=6), True, ["overlap"]),
        (turn(1, 2, fence=6), True, ["falling fence"]),
        (turn(6, 7, fence=5), True, ["falling fence"]),
        ({"event": "failed"}, True, ["failed"]),
        ({"event": "suspended"}, False, ["suspended"]),
        ({"event": "suspended"}, True, []),
    ],
)
def test_faults(event, may_suspend, found):
    assert [kind for kind, *_ in faults([turn(3, 5, fence=5), event], may_suspend)] == found


@pytest.mark.parametrize(("witness", "value", "found"), [("a", 2, []), ("a", 1, ["lost write"]), ("b", 0, [])])
def test_a_read_has_the_last_write_of_its_witness(witness, value, found):
    events = [
        {"event": "written", "witness": "a", "value": 2},
        {"event": "read", "witness": witness, "value": value},
    ]
    assert [kind for kind, *_ in faults(events, may_suspend=True)] == found
