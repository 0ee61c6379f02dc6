"""What ``lock_bench`` makes of what it measured, without clusters."""

from __future__ import annotations

import json
import os
import signal
import threading
from unittest.mock import MagicMock

import pytest

from tests.lab.lock_bench import command
from tests.lab.lock_bench.busy import SHARED, VIAS, busy_rows
from tests.lab.lock_bench.callers import Busy
from tests.lab.lock_bench.failover import CALM, FIGURES, LEASE_MS, Failover, outage_rows
from tests.lab.lock_bench.measuring import Bench
from tests.lab.lock_bench.memory import TARGETS, memory_rows, rss_bytes
from tests.lab.lock_bench.pairs import TIMEOUT_S, WAYS, sent_by
from tests.lab.lock_bench.pingpong import rated
from tests.lab.lock_bench.scale import Scale, recovery_rows
from tests.lab.ring_bench.report.options import Options
from tests.lab.ring_bench.report.rows import Sample
from vsync.errors import VsyncError

BENCH = Bench("udp", Options(), print)


def test_handovers_are_counted_between_two_players() -> None:
    found = rated([[0, 100, 300], [200, 1000]], cpu_s=0.003, messages=6)
    # 0 to 100 is the same player's: 100 to 200, 200 to 300 and 300 to 1000 are left, in 1 ms
    assert (found.value, found.p50_us, found.p99_us) == (3000, 100, 700)
    assert (found.cpu_us, found.messages) == (1000, 2)


def test_without_a_handover_there_is_no_figure() -> None:
    with pytest.raises(VsyncError, match="no lock was handed over"):
        rated([[1, 2, 3], []], 0, 0)


def test_every_figure_of_a_failure_becomes_a_row_beside_its_floor() -> None:
    failover = Failover()
    for key, figure in FIGURES.items():
        failover.times[key] = [2000.0, 1000.0, 6000.0]
        if figure.floor == CALM:
            failover.floors[key] = [4.0, 5.0, 6.0]
    found = {(row.what, row.case): row for row in outage_rows(BENCH, failover, 0.02)}
    assert len(found) == len(FIGURES)
    kill, leave, join = (found[FIGURES[key][:2]] for key in ("kill", "leave", "join shared"))
    assert (kill.transport, kill.value, kill.unit, kill.p50_us) == ("udp", 2000, "ms", 2e6)
    assert (kill.peer, kill.peer_value) == ("the lease", LEASE_MS)
    assert (leave.peer, leave.peer_value) == ("bare hop", 0.02)
    assert (join.what, join.peer, join.ratio) == ("join-pause", "calm", 400)


def test_a_busy_thread_stands_beside_none_and_beside_embedded() -> None:
    found = {f"{via}, {load}": Sample(10.0 * (1 + (load == "calm"))) for via in VIAS for load in ("busy", "calm")}
    rows = list(busy_rows(BENCH, SHARED[1], found))
    assert [(row.via, row.peer, row.ratio) for row in rows] == [
        ("embedded", "no busy thread", 0.5), ("process", "no busy thread", 0.5), ("process", "embedded", 1),
    ]  # fmt: skip
    assert {(row.what, row.case) for row in rows} == {("lock-shared", "awaited, busy thread elsewhere")}


def test_a_caller_computes_between_busy_and_calm() -> None:
    busy = Busy()
    before = set(threading.enumerate())
    for _ in range(2):
        busy.start()
        busy.start()
        assert len(set(threading.enumerate()) - before) == 1
        busy.close()
        busy.close()
        assert not set(threading.enumerate()) - before


def test_what_was_not_measured_has_no_row() -> None:
    failover = Failover()
    failover.times["leave"] = [10.0]
    (row,) = outage_rows(BENCH, failover, 0.02)
    assert row.case == FIGURES["leave"].case


def test_recovery_beside_that_of_two_locks() -> None:
    scale = Scale(10_000, 0)
    scale.found.update({"late": [-0.4, 4.0, 6.0], "pause": [10.0]})
    scale.floors.update({"late": [-0.4, -0.1], "pause": [5.0]})
    late, pause = recovery_rows(BENCH, scale)
    assert (late.case, late.value) == ("10000 locks, after the horizon", 4)
    assert (late.peer, late.peer_value) == ("2 locks", 0)
    assert late.ratio is None  # nothing to divide by
    assert (pause.value, pause.ratio) == (10, 2)


def test_memory_beside_what_is_aimed_at() -> None:
    rows = list(memory_rows(BENCH, dict.fromkeys(TARGETS, 100.0)))
    assert [(row.case, row.peer_value) for row in rows] == list(TARGETS.items())
    assert {(row.unit, row.size, row.peer) for row in rows} == {("B", 20, "target")}


def test_resident_size_is_in_bytes() -> None:
    assert rss_bytes(os.getpid()) > 1 << 20


def test_messages_not_packets() -> None:
    assert sent_by({"ring": {"counters": {"mcast_tx": 5, "messages_tx": 9}}}) == 9
    assert sent_by({"ring": {"counters": {}}}) == 0


def test_there_is_a_row_beside_nothing() -> None:
    (row,) = BENCH.rows("recovery", "", Sample(3.0), {"calm": Sample(0.0)}, unit="ms")
    assert (row.peer_value, row.ratio) == (0, None)


@pytest.mark.parametrize(
    ("way", "cache"),
    [("handle", False), ("awaited", False), ("with", False), ("cached", True), ("default with", None)],
)
def test_only_rows_that_say_so_cache_their_locks(way: str, cache: bool | None) -> None:
    client = MagicMock()
    WAYS[way](client, "name")()
    assert client.method_calls[0].kwargs == {"cache": cache, "timeout": TIMEOUT_S}


@pytest.mark.parametrize("end", [VsyncError, KeyboardInterrupt, SystemExit])
def test_a_run_that_is_cut_short_prints_its_rows(capsys, monkeypatch, end: type[BaseException]) -> None:
    def cut_short(bench: Bench):
        yield from bench.rows("entities", "", Sample(3.0), {})
        if end is SystemExit and callable(handler := signal.getsignal(signal.SIGTERM)):
            handler(signal.SIGTERM, None)
        raise end("cut")

    monkeypatch.setattr("tests.lab.lock_bench.overview.overview", cut_short)
    before, told = signal.getsignal(signal.SIGTERM), []
    with pytest.raises(end, match="143" if end is SystemExit else "cut"):
        command.locking(Options(), None, True, told.append)
    printed = json.loads(capsys.readouterr().out)
    assert ([row["value"] for row in printed["results"]], printed["complete"]) == ([3], False)
    assert printed["python_build"]
    assert "value 3" in told[0]
    assert signal.getsignal(signal.SIGTERM) == before


def test_loss_says_that_it_needs_root(capsys, monkeypatch) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert command.locking(Options(["loss", "loss-heavy"]), None, False, print) == 0
    assert capsys.readouterr().out.splitlines()[-2:] == [
        "loss: not measured: needs root", "loss-heavy: not measured: needs root",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("options", "as_json", "shown"),
    [(Options(), False, False), (Options(), True, True), (Options(["overview"]), False, True)],
    ids=["default", "json", "only"],
)
def test_only_the_default_table_leaves_out_bare_hops(capsys, monkeypatch, options, as_json, shown) -> None:
    rows = BENCH.rows("lock-shared", "awaited", Sample(1234.0), {"bare hop": Sample(9.0)})
    monkeypatch.setattr("tests.lab.lock_bench.overview.overview", lambda bench: rows)
    command.locking(options, None, as_json, print)
    printed = capsys.readouterr().out
    assert "1234" in printed
    assert ("bare hop" in printed) == shown


def test_what_is_unknown_is_refused() -> None:
    def run(*only: str) -> None:
        command.locking(Options(only, rounds=1), None, False, lambda text: None)

    with pytest.raises(VsyncError, match="--only idle-cpu: this bench measures lock-private"):
        run("memory", "idle-cpu")
