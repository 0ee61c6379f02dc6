"""Two threads share a client. One stands at a line of its call while the other makes a whole call.

That is tried for each pair of ``calls.CALLS``, at the first visit of a line. Afterwards no handle may be valid
without its lock, and no lock may stay without a handle.

Kept locks add the keeper, the reader and a move to another session. Those trials run on simulated nodes.
"""

import contextlib
import inspect
import sys
from random import Random

import pytest

import dlm
from dlm.client.session import conversion
from dlm.client.session.conversion import Conversion
from dlm.client.session.core.kept import Kept
from dlm.client.session.core.lock_record import Record
from dlm.client.session.keeping.batches import Batches
from dlm.client.session.keeping.keeper import Keeper
from dlm.client.session.keeping.keeps import Keeps
from dlm.client.session.keeping.moves import Moves
from dlm.client.session.session import Session
from tests.dlm.client.fakes import InThread
from tests.dlm.client.session.scenarios import kept_events
from tests.dlm.client.session.scenarios.calls import CALLS, CLASSES, COVERED, LEFT_OUT, Stage
from tests.dlm.client.session.scenarios.hosts import Embedded
from tests.dlm.client.session.scenarios.preemption import SHARED
from tests.effort import FRESH_SEED, effort
from vsync.helpers import at_exit

GUARDED_S = 0.002  #: the second call may need the guard of the Lockspace, which the first one has
FREE_S = 1.0
#: All lines of all pairs take minutes. So each pair gets every so many lines; ``THOROUGH=1`` tries them all.
STRIDE = effort(17, 1)
KEPT_TRIALS = effort(3, 60)  #: for each story and event

USUAL = [
    ("close_view", "acquire"), ("close_view", "acquire_cached"), ("space_lock", "space_close"),
    ("convert_cached", "release_cached"),
]  # fmt: skip


@pytest.fixture(scope="module")
def stages(tmp_path_factory):
    with contextlib.closing(Embedded(1, tmp_path_factory.mktemp("pairs"))) as host:
        host.heal()
        with contextlib.closing(dlm.Client(host.address())) as other:
            yield lambda: Stage(host, other)


def traced(stage, name, at_line):
    """Make a call, and call ``at_line(place)`` before each of its lines in ``SHARED``."""

    def trace(frame, event, arg):
        if frame.f_code.co_filename not in SHARED:
            return None
        if event == "line":
            at_line(f"{frame.f_code.co_filename.rpartition('/')[2]}:{frame.f_lineno}")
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
    block_for = conversion._block_for

    def overtaken(*args):
        stage.used.release()
        stage.keep(stage.view.acquire("used", cache=True))
        return block_for(*args)

    monkeypatch.setattr(conversion, "_block_for", overtaken)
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
    turns = enumerate(CALLS, FRESH_SEED)
    trials = [(second, place) for turn, second in turns for place in places[turn % STRIDE :: STRIDE]]
    assert [fault for trial in trials for fault in faults_of(stages, first, *trial)] == []


# -- kept locks


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("story", kept_events.STORIES)
def test_a_kept_lock_stands_any_event_at_any_line(story):
    rng, found = Random(f"{FRESH_SEED} {story}"), []
    # The event has no other effect on the undisturbed story than that a restart needs one more node.
    visits = {event: kept_events.places_of(story, event) for event in ("nothing", "restart")}
    for event in kept_events.EVENTS:
        places = kept_events.one_visit_per_line(visits.get(event, visits["nothing"]), rng.random())
        for place in rng.sample(places, min(KEPT_TRIALS, len(places))):
            found += kept_events.faults_of(story, event, place, rng.choice(kept_events.PAUSES_S))
    assert found == []


@pytest.mark.parametrize(
    ("story", "function"),
    [
        ("remote: acquire", Keeps.keep),
        ("remote acquire: stall", Keeps.kept_by_node),
        ("remote acquire_kept: raise_keep", Kept.use_next_secret),
        ("remote acquire_kept: reset", Kept.arrive),
        ("remote acquire: restart", Kept.arrive),
        ("local acquire: restart", Kept.arrive),
        ("local acquire drain wait: undrain", Keeper.forget),
    ],
)
def test_a_story_reaches_the_code_that_it_is_for(story, function):
    assert story in kept_events.STORIES
    assert places_in(function, story, "nothing")


def test_the_first_trial_of_a_process_reaches_the_same_places_as_the_next():
    at_exit._register.cache_clear()
    first = kept_events.places_of("remote: acquire", "nothing")
    assert kept_events.places_of("remote: acquire", "nothing") == first


def test_a_trial_does_not_meet_the_unattended_lock_of_an_earlier_one():
    first = kept_events.places_of("remote: acquire", "nothing")
    earlier = kept_events.Trial("remote acquire_kept:")
    earlier.client._connection.keeper.verdicts.saw_suspended(earlier.held._record)
    assert kept_events.places_of("remote: acquire", "nothing") == first


def places_in(function, story, event):
    name = function.__code__.co_qualname  # that of a mutant lacks the class
    return [place for place in kept_events.places_of(story, event) if place.function == name]


def search(function, story, event):
    """Try every place in one function."""
    places = places_in(function, story, event)
    if not places:
        pytest.fail("the story does not reach the function")  # an AssertionError would count as a caught mutant
    for place in places:
        assert kept_events.faults_of(story, event, place) == []


def test_a_slow_reader_does_not_end_a_lock_that_has_moved():
    search(Record.mark_lost, "remote acquire_kept: reset", "nothing")


@pytest.mark.long
def test_a_slow_reader_does_not_end_a_lock_that_has_moved_and_is_ordinary_again():
    search(Session.end_all, "local acquire: restart", "nothing")


def test_a_persistent_conversion_does_not_hang_if_it_overtakes_the_keeping_of_its_lock():
    search(Record.begin_keeping, "local acquire: drain", "persist")


@pytest.mark.long
def test_a_check_does_not_fail_because_a_whole_restart_overtakes_it():
    search(Record.check, "local acquire: check", "restart")


def test_a_lock_may_become_persistent_while_the_keeper_is_busy_with_it():
    search(Keeps.queue_if_longer, "remote: acquire", "persist")


def test_a_release_may_overtake_the_news_that_the_node_has_kept_the_lock():
    search(Keeps.kept_by_node, "remote acquire: stall", "release")


def test_a_release_may_overtake_the_reply_to_resume():
    search(Moves._resumed, "remote acquire_kept: reset", "release")


def test_a_conversion_may_meet_a_move():
    search(Conversion.send, "remote acquire_kept: convert", "reset")


def test_a_conversion_is_not_repeated_on_a_channel_that_has_ended():
    search(Session.end_all, "remote acquire_kept: reset", "convert")


def test_a_conversion_continues_if_the_move_overtakes_its_failure():
    search(Conversion._goes_on, "remote acquire_kept: reset convert", "nothing")


def test_closing_waits_for_a_release_that_another_thread_has_begun():
    search(Kept.release, "remote acquire_kept disconnect: release", "close")
    search(Kept.release, "remote acquire_kept disconnect: release", "review_and_close")


def test_a_request_does_not_overtake_the_release_that_has_waited_for_a_move():
    search(Kept.arrive, "remote acquire_kept disconnect: abandon", "retake")


def test_a_check_does_not_erase_the_refusal_of_a_release():
    search(Session.closed.fget, "remote acquire_kept: break_lock", "release")


def test_the_next_poll_drops_a_released_lock_that_had_only_a_ticket():
    search(Batches.answered, "stable acquire linger: linger", "nothing")


@pytest.mark.long
def test_a_restart_is_expected_while_the_reader_ends_the_session():
    story, answers = "local acquire: restart", []

    class Asking(kept_events.Trial):
        def ask(self):
            answers.append(self.client._connection.expects_daemon())

    for place in places_in(Session.end_all, story, "nothing"):
        Asking(story).play(place, "ask")
    assert set(answers) == {True}


def test_a_waiting_request_does_not_check_every_delayed_release():
    checked = []

    class Delayed:
        def is_release_delayed(self):
            checked.append(self)
            return True

    keeper = kept_events.Trial("local:").client._connection.keeper
    keeper.releasing = {Delayed(): None for _ in range(100)}
    assert not keeper.has_moved_releases()
    assert len(checked) == 1


def test_a_session_that_ends_before_its_attempt_to_connect_does_not_delay_the_next_one():
    story = "remote acquire_kept: reset"
    *_, place = (each for each in kept_events.places_of(story, "nothing") if each.function == "Dialer._begin")
    assert kept_events.faults_of(story, "reset", place) == []
