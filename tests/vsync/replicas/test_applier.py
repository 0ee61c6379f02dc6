"""Writes that raise at some members only, and versions."""

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT
from tests.vsync.replicas.programs import Log, blocked, calls_of, member_of, stateless
from tests.waiting import until
from vsync.replicas import applier
from vsync.replicas.link import member_data


def picky(data):
    return 1 / (data != b"disputed")


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(applier, "SILENT_S", 10 * WAIT)


def test_a_write_that_raises_everywhere_is_the_error_of_its_writer_and_harms_no_later_member(nodes, name):
    with stateless(nodes[1], name, apply=picky) as one, stateless(nodes[2], name, apply=picky) as two:
        two.sync(WAIT)
        futures = [one.submit(data) for data in (b"before", b"disputed", b"after")]
        assert [type(future.exception(WAIT)) for future in futures] == [type(None), ZeroDivisionError, type(None)]
        assert two.write(b"", WAIT) == 1
    with stateless(nodes[3], name, apply=picky) as three:
        assert three.write(b"", WAIT) == 1


@pytest.mark.parametrize("writer", ["succeeds", "raises"])
def test_success_wins_whichever_member_wrote(nodes, name, writer):
    with stateless(nodes[1], name) as succeeds, stateless(nodes[2], name, apply=picky) as raises:
        succeeds.sync(WAIT)
        raises.sync(WAIT)
        future = (succeeds if writer == "succeeds" else raises).submit(b"disputed")
        assert isinstance(future.exception(WAIT), type(None) if writer == "succeeds" else vsync.Diverged)
        with pytest.raises(vsync.Diverged, match=r"raised ZeroDivisionError at .* but succeeded at .*node 1"):
            raises.sync(WAIT)
        assert succeeds.write(b"next", WAIT) == 4


def test_a_confirmed_success_binds_the_others_after_its_writer_has_gone(nodes, name):
    with stateless(nodes[1], name) as writer:
        writer.write(b"disputed", WAIT)
    with stateless(nodes[2], name, apply=picky) as later, pytest.raises(vsync.Diverged):
        later.sync(WAIT)


def test_a_member_that_was_overruled_while_it_was_away_has_diverged(nodes, name):
    with stateless(nodes[1], name, apply=picky) as writer, pytest.raises(ZeroDivisionError):
        writer.write(b"disputed", WAIT)
    with stateless(nodes[2], name) as later, pytest.raises(vsync.Diverged):
        later.sync(WAIT)


def test_a_success_is_not_confirmed_while_the_others_could_continue_without_it(nodes, name, monkeypatch):
    monkeypatch.setattr(applier, "SILENT_S", 0)
    with stateless(nodes[1], name) as writer, stateless(nodes[2], name, apply=picky) as other:
        writer.sync(WAIT)
        group = calls_of(writer).group
        ask = group._ask_states
        monkeypatch.setattr(group, "_ask_states", lambda verb, *rest: verb == "verdict" or ask(verb, *rest))
        with pytest.raises(vsync.Diverged):
            writer.write(b"disputed", WAIT)
        assert other.write(b"", WAIT) == 1


def test_a_stopped_member_is_named_and_delays_only_the_first_write_that_raises(nodes, name, monkeypatch):
    with Log().open(nodes[1], name) as writer, Log().open(nodes[2], name) as stopped:
        stopped.sync(WAIT)
        with blocked(stopped):
            future = writer.submit(b"")
            until(member_of(writer).applier.awaited)
            with pytest.raises(TimeoutError, match=r"waiting for the outcome at .*node 2"):
                writer.sync(0)
            with monkeypatch.context() as patch:
                patch.setattr(applier, "SILENT_S", 0)
                calls_of(writer).inbox._wake()
                assert type(future.exception(WAIT)) is ValueError
            assert type(writer.submit(b"").exception(WAIT)) is ValueError
        assert stopped.write(b"a", WAIT) == 1


def test_the_version_of_a_state_outlasts_its_members(nodes, name):
    with stateless(nodes[1], name, version=2) as new:
        new.write(b"plain", WAIT)
    with stateless(nodes[2], name, version=1) as old:
        old.sync(WAIT)
    with stateless(nodes[1], name, version=2) as new:
        new.write(b"new kind", WAIT, version=2)
    with stateless(nodes[2], name, version=1) as old, pytest.raises(vsync.OutdatedMember):
        old.sync(WAIT)


def test_an_older_member_stops_before_it_applies_a_write_that_its_join_has_overtaken(nodes, name, monkeypatch):
    applied = []
    with stateless(nodes[1], name, version=2) as new, stateless(nodes[2], name, apply=applied.append) as old:
        old.sync(WAIT)
        monkeypatch.setattr(member_of(new).outbox, "_fails_by_version", lambda _: False)
        new.write(b"new kind", WAIT, version=2)
        with pytest.raises(vsync.OutdatedMember):
            old.sync(WAIT)
    assert not applied


def test_a_member_that_is_going_to_be_refused_does_not_hold_up_writes(nodes, name):
    with stateless(nodes[1], name, version=2) as new:
        new.write(b"first", WAIT, version=2)
        with nodes[2].join(name, member_data(1, None)):
            until(lambda: new.common_version == 1)
            assert new.write(b"second", WAIT, version=2) == 6
