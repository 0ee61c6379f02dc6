"""Each verdict of a soak can fail, and none fails by chance. ``tests/live/test_soak.py`` has real processes."""

from __future__ import annotations

import contextlib
import tracemalloc

import pytest

from tests.lab.locks.calls import Note, Result, Verb, What
from tests.lab.locks.soak import main, new_names
from tests.lab.locks.soak.board import Board
from tests.lab.locks.soak.growth import SLACK, Sample, trends
from tests.lab.locks.soak.plan import PROBLEMS, SAMPLES, SUMMARY, SoakPlan, append
from tests.lab.ring.wgl import Call, linearize


@pytest.fixture
def folder(tmp_path):
    SoakPlan(clients=2).save(tmp_path)
    (tmp_path / "nemesis.notes").touch()
    append(tmp_path / SUMMARY, {"seconds": 200})
    return tmp_path


@pytest.fixture
def judged(folder, capsys):
    return lambda: (main(["--judge", str(folder)]), capsys.readouterr().out)


def hold(client, start, end):
    return [
        Note(start, client, What.CALL, op=1, verb=Verb.ACQUIRE, handle=1, name="hot0", mode="EX"),
        Note(start + 1, client, What.RETURN, op=1, result=Result.OK, mode="EX", fence=start, deadline=1000),
        Note(end, client, What.CALL, op=2, verb=Verb.RELEASE, handle=1),
        Note(end + 1, client, What.RETURN, op=2, result=Result.OK),
    ]


def write(folder, notes):
    (folder / "c1.1.notes").write_bytes(b"".join(note.line() for note in notes))


def samples(what, value):
    return [Sample(t, "node a", 30_000, 100, 5)._replace(**{what: value(t)}) for t in range(0, 200, 2)]


def test_two_holders_are_a_violation(folder, judged):
    write(folder, hold("c1.1/0", 10, 20) + hold("c1.1/1", 30, 40))
    code, out = judged()
    assert (code, "growth is not judged" in out) == (0, True)
    write(folder, hold("c1.1/0", 10, 35) + hold("c1.1/1", 30, 40))
    code, out = judged()
    assert (code, "hot0 is held twice" in out) == (1, True)


def test_only_the_clients_of_a_killed_process_need_no_reply(folder, judged):
    waits = hold("c1.1/0", 10, 20)[:1]
    write(folder, waits)
    assert "never answered" in judged()[1]
    write(folder, [*waits, Note(15, "c1.1", What.DIED)])
    assert judged()[0] == 0


@pytest.mark.parametrize("what", SLACK)
def test_steady_growth_fails(folder, judged, what):
    for sample in samples(what, lambda t: t * SLACK[what] // 50):
        append(folder / SAMPLES, sample)
    code, out = judged()
    assert (code, f"growth: node a: {what}" in out) == (1, True)


@pytest.mark.parametrize(
    "value",
    [lambda t: min(t, 80), lambda t: 500 if t > 185 else 100, lambda t: 10 if 40 < t < 110 else 100],
    ids=["a buffer fills", "a peak at the end", "a long fault"],
)
def test_this_is_no_growth(value):
    assert [trend.grows for trend in trends(samples("descriptors", value))] == [False] * 3


def test_a_problem_during_the_run_fails(folder, judged):
    append(folder / PROBLEMS, ["run", "2 clients are stuck"])
    code, out = judged()
    assert (code, "run: 2 clients are stuck" in out) == (1, True)


def test_a_soak_without_its_end_fails(folder, judged):
    (folder / SUMMARY).unlink()
    assert judged()[0] == 1


def test_the_board_shows_who_waits_and_who_only_fails(tmp_path):
    writer, reader = Board(tmp_path, 3), Board(tmp_path, 3)
    for client in range(3):
        writer.begin(client, 10)
    writer.end(0, served=True)
    writer.end(1, served=False)
    assert (reader.waiting(20), reader.waiting(5), reader.unserved(5)) == ([2], [], [1, 2])


@pytest.mark.parametrize(("full_at", "is_good"), [(600, True), (1800, False)])
def test_with_new_names_the_memory_must_level_off(full_at, is_good):
    samples = [Sample(second, "node a", 40_000 + 20 * min(second, full_at), 30, 5) for second in range(0, 1800, 2)]
    assert new_names.judge(samples) == is_good


def test_folders_are_not_mixed_up(folder, capsys):
    assert main(["--new-names", "--folder", str(folder)]) == 2
    assert main(["--mixed", "--folder", str(folder)]) == 2
    assert main(["--judge", str(folder / "missing")]) == 2
    assert len(capsys.readouterr().err.splitlines()) == 3


@pytest.mark.long
def test_the_search_of_a_long_history_takes_linear_memory():
    def peak(count):
        calls = [Call(2 * n, 2 * n + 1, n) for n in range(count)]
        with contextlib.ExitStack() as stack:
            tracemalloc.start()
            stack.callback(tracemalloc.stop)
            assert linearize(calls, 0, lambda state, what: what).good
            return tracemalloc.get_traced_memory()[1]

    assert peak(16_000) < 6 * peak(4000)
