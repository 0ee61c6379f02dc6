"""Judges a soak by the files in its folder alone, so it can be judged again."""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path

from tests.lab.locks.calls import Note, Problem, What, parse, read
from tests.lab.locks.linear import Verdict, judge
from tests.lab.locks.register import judge_registers
from tests.lab.locks.soak.board import Board
from tests.lab.locks.soak.growth import SHORTEST_S, Sample, trends
from tests.lab.locks.soak.loads import forgetful_registers, kind_of
from tests.lab.locks.soak.plan import PROBLEMS, SAMPLES, SUMMARY, SoakPlan, rows
from tests.lab.locks.storm.registers import from_data
from tests.lab.locks.storm.run import NEMESIS
from tests.lab.ring.wgl import NEVER


def judge_folder(folder: Path) -> bool:
    """Print the verdict, and return whether it is good. Raises ``OSError`` or ``ValueError`` for other folders."""
    plan, summary = SoakPlan.load(folder), rows(folder / SUMMARY)
    found = [Problem(*row) for row in rows(folder / PROBLEMS)]
    if not summary:
        found.append(Problem("run", "the soak has not come to its end"))
    sizes = trends(Sample(*row) for row in rows(folder / SAMPLES))
    found += [Problem("growth", f"{trend.process}: {trend}") for trend in sizes if trend.grows]
    gc.disable()  # it would look at millions of notes again and again
    try:
        verdict = _judge_locks(folder, plan, ended=bool(summary))
    finally:
        gc.enable()
    verdict.problems += found
    _print_work(folder, plan)
    took = f" in {summary[0]['seconds']:.0f} s" if summary else ""
    print(f"grants       {verdict.grants}{took}, conversions {verdict.conversions}")
    print(f"not granted  {verdict.refused}; lost {verdict.lost}; of unknown outcome {verdict.unknown}")
    for process, own in groupby(sizes, lambda trend: trend.process):
        print(f"{process:12} {', '.join(map(str, own))}")
    if verdict.good:
        growth = "nothing grows" if sizes else f"growth is not judged in less than {SHORTEST_S} s"
        print(f"good: no violation, no stuck waiter, {growth}")
    else:
        print(f"BROKEN: problems {_counted(Counter(each.rule for each in verdict.problems))}\n{verdict.report()}")
    return verdict.good


def _judge_locks(folder: Path, plan: SoakPlan, ended: bool) -> Verdict:
    history = read(note for path in sorted(folder.glob("*.notes")) for note in _notes(path, ended))
    verdict = judge(history)
    registers = forgetful_registers(folder, plan.names)
    final = {name: from_data(register.data) for name, register in registers.items()} if ended else None
    verdict.problems += judge_registers(history, verdict.stretches, final)
    return verdict


def _notes(path: Path, ended: bool) -> Iterator[Note]:
    """Yield the notes of a process. If it was killed, so were all its clients."""
    clients, died = set(), 0 if ended else NEVER
    for note in parse(path.read_bytes()):
        if note.what is What.DIED:
            died = note.t
        else:
            clients.add(note.client)
            yield note
    if died:
        yield from (Note(died, client, What.DIED) for client in sorted(clients))


def _print_work(folder: Path, plan: SoakPlan) -> None:
    marks = parse((folder / f"{NEMESIS}.notes").read_bytes())
    print(f"faults       {_counted(Counter(note.reason for note in marks if note.what is What.TROUBLE))}")
    rounds: Counter[str] = Counter()
    for client, count in enumerate(Board(folder, plan.clients).rounds):
        rounds[kind_of(client)] += count
    print(f"rounds       {_counted(rounds)}")


def _counted(counts: Counter[str]) -> str:
    return f"{counts.total()}: {', '.join(f'{count} {name}' for name, count in sorted(counts.items())) or 'none'}"
