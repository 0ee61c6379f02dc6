"""The keeper beside the threads and the calls of the program."""

import sys
from types import SimpleNamespace

import pytest

import dlm
from dlm.session.conversion import Conversion
from dlm.session.keeping.keeper import STOPPING
from dlm.session.keeping.keeps import oldest
from tests.dlm.keeping import KeepStage


def test_the_program_may_take_a_lock_between_any_two_steps_of_a_look():
    session = SimpleNamespace(registered={0: "oldest", 1: "second"})

    def take_a_lock(frame, event, arg):
        frame.f_trace_opcodes = True
        session.registered[len(session.registered)] = "new"
        return take_a_lock

    before = sys.gettrace()
    sys.settrace(take_a_lock)
    try:
        found = oldest(session, 2)
    finally:
        sys.settrace(before)
    assert found == ["oldest", "second"]


def test_it_may_follow_a_conversion_that_has_not_begun():
    _, held = KeepStage().holder()
    conversion = Conversion(held, dlm.Mode.PR)
    conversion.follow(held, held._kept)
    assert not conversion.settled


@pytest.mark.parametrize("keep", [None, False])
def test_a_conversion_from_nl_that_meets_a_stop_has_its_lock_kept(keep):
    stage = KeepStage()
    holder, held = stage.holder(remote=False, mode="NL", keep=keep)
    stage.cluster[1].leave()
    assert held._session.root.phase != STOPPING
    call = stage.begin(holder, lambda: held.convert("EX"))
    stage.until(lambda: not stage.cluster[1].up)
    stage.start(1)
    if keep is None:
        assert (stage.result(call), held.mode, held.valid) == (None, dlm.Mode.EX, True)
    else:
        assert isinstance(stage.result(call), dlm.NotConnected | dlm.LockLost)
