"""The keeper's thread beside the threads of the program."""

import sys
from types import SimpleNamespace

from dlm.session.keeping.keeper import _oldest


def test_the_program_may_take_a_lock_between_any_two_steps_of_a_look():
    session = SimpleNamespace(registered={0: "oldest", 1: "second"})

    def take_a_lock(frame, event, arg):
        frame.f_trace_opcodes = True
        session.registered[len(session.registered)] = "new"
        return take_a_lock

    before = sys.gettrace()
    sys.settrace(take_a_lock)
    try:
        found = _oldest(session, 2)
    finally:
        sys.settrace(before)
    assert found == ["oldest", "second"]
