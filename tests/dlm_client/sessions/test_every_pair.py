"""Two threads share a client. One stands at a line of its call while the other makes a whole call.

That is tried for each pair of ``calls.CALLS``, at the first visit of a line. Afterwards no handle may be valid
without its lock, and no lock may stay without a handle.
"""

import contextlib
import inspect
import sys
from pathlib import Path

import pytest

import dlm
from tests.dlm_client.fakes import InThread
from tests.dlm_client.sessions.calls import CALLS, CLASSES, COVERED, LEFT_OUT, Stage
from tests.dlm_client.sessions.hosts import Embedded
from tests.effort import effort, source_seed

#: The files with state that threads share. Between two of their lines it does not matter where a thread stands.
SHARED = {
    str(Path(dlm.__file__).parent / f"{name}.py")
    for name in (
        "session/session", "session/handle", "session/handle_group", "session/any_handle", "session/requests",
        "session/connection", "session/conversion", "session/cache/lock_cache", "session/cache/cache_policy",
        "libdlm/lockspace", "libdlm/lock",
    )
}  # fmt: skip
GUARDED_S = 0.002  #: the second call may need the guard of the Lockspace, which the first one has
FREE_S = 1.0
#: All lines of all pairs take minutes. So each pair gets every so many lines; ``THOROUGH=1`` tries them all.
STRIDE = effort(17, 1)

USUAL = [
    ("close_view", "acquire"), ("close_view", "acquire_cached"), ("space_lock", "space_close"),
    ("convert_cached", "release_cached"),
]  # fmt: skip


@pytest.fixture(scope="module")
def stages(tmp_path_factory):
    with contextlib.closing(Embedded(1, tmp_path_factory.mktemp("pairs"))) as host:
        host.heal()
        with dlm.Client(host.address()) as other:
            yield lambda: Stage(host, other)


def traced(stage, name, at_line):
    """Make a call, and call ``at_line(place)`` before each of its lines in ``SHARED``."""

    def trace(frame, event, arg):
        if frame.f_code.co_filename not in SHARED:
            return None
        if event == "line":
            at_line(f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno}")
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        stage.make(name)
    finally:
        sys.settrace(before)


def places_of(stages, name):
    stage, places = stages(), {}
    traced(stage, name, places.setdefault)
    assert stage.faults() == []
    stage.end()
    return list(places)


def faults_of(stages, first, second, place):
    stage, threads = stages(), []

    def preempt(here):
        if here == place and not threads:
            threads.append(InThread(lambda: stage.make(second)))
            threads[0].join(GUARDED_S if stage.space._guard._is_owned() else FREE_S)

    try:
        traced(stage, first, preempt)
        for thread in threads:
            thread.outcome()
        return [f"{second} at {place} of {first}: {fault}" for fault in stage.faults()]
    finally:
        stage.end()


def test_every_public_method_is_in_a_call_or_left_out_for_a_reason():
    public = {
        f"{kind.__name__}.{name}"
        for kind in CLASSES
        for name, _ in inspect.getmembers(kind, inspect.isroutine)
        if not name.startswith("_")
    }
    assert public == COVERED | set(" ".join(LEFT_OUT.values()).split())


@pytest.mark.long
@pytest.mark.parametrize(("first", "second"), USUAL)
def test_an_end_and_a_request_leave_handles_and_node_in_agreement(stages, first, second):
    places = places_of(stages, first)
    assert len(places) > 10
    assert [fault for place in places for fault in faults_of(stages, first, second, place)] == []


def test_a_conversion_does_not_reach_the_next_use_of_its_cached_lock(stages, monkeypatch):
    stage = stages()
    block_for = stage.used._block_for

    def overtaken(*args):
        stage.used.release()
        stage.keep(stage.view.acquire("used", cache=True))
        return block_for(*args)

    monkeypatch.setattr(stage.used, "_block_for", overtaken)
    with pytest.raises(dlm.NotHeld):
        stage.used.convert(dlm.Mode.NL)
    assert stage.handles[-1].valid
    assert stage.faults() == []
    stage.end()


@pytest.mark.long
@pytest.mark.parametrize("first", CALLS)
def test_any_two_calls_leave_handles_and_node_in_agreement(stages, first):
    places = places_of(stages, first)
    assert places
    turns = enumerate(CALLS, source_seed())
    trials = [(second, place) for turn, second in turns for place in places[turn % STRIDE :: STRIDE]]
    assert [fault for trial in trials for fault in faults_of(stages, first, *trial)] == []
