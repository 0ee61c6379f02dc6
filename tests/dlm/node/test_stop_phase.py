"""The phases of a graceful stop, and the requests that each one accepts."""

import pytest

from dlm.node.stop_phase import BY_STOP, Event, Phase, Stop
from dlm.protocol.modes import EX, NL

REQUESTS = {"EX": ("lock", EX), "NL": ("lock", NL), "resume": ("resume",)}


def after(events):
    stop = Stop()
    for name in events.split():
        stop.deadline |= name == "PREPARE"
        stop.advance(Event[name])
    return stop


@pytest.mark.parametrize(
    ("events", "phase", "is_announced", "is_leaving"),
    [
        ("", Phase.RUNNING, False, False),
        ("PREPARE", Phase.ASKED, False, False),
        ("PREPARE ANNOUNCE", Phase.KEEPING, True, False),
        ("PREPARE ANNOUNCE LEAVE", Phase.CLOSING, True, True),
        ("PREPARE LEAVE", Phase.OVERTAKEN, False, True),
        ("PREPARE LEAVE ANNOUNCE", Phase.CLOSING, True, True),
        ("LEAVE", Phase.CLOSING, False, True),
        ("LEAVE SEND_GOODBYE", Phase.CLOSING, False, True),
        ("LEAVE NEED_GOODBYE SEND_GOODBYE LEAVE", Phase.GOODBYE_SENT, False, True),
        ("LEAVE NEED_GOODBYE SEND_GOODBYE NEED_GOODBYE", Phase.GOODBYE_DUE, False, True),
    ],
)
def test_the_phase_follows_the_events(events, phase, is_announced, is_leaving):
    stop = after(events)
    assert (stop.phase, stop.is_announced, stop.is_leaving) == (phase, is_announced, is_leaving)


@pytest.mark.parametrize(
    ("events", "drained_by", "accepted"),
    [
        ("", "", ["EX", "NL", "resume"]),
        ("", "root", ["NL", "resume"]),
        ("PREPARE", "", ["EX", "NL", "resume"]),
        ("PREPARE ANNOUNCE", BY_STOP, []),
        ("LEAVE", "", []),
        ("LEAVE", "root", []),
    ],
)
def test_admission(events, drained_by, accepted):
    stop = after(events)
    stop.drained_by = drained_by
    assert [name for name, request in REQUESTS.items() if not stop.refusal(*request)] == accepted
