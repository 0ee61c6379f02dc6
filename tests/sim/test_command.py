"""``python -m tests.sim``. ``tests/simulators/ring/`` tests the further options of ``ring`` and ``locks``."""

import subprocess
from types import SimpleNamespace

import pytest

from tests.lab.locks.swarm import rare_states
from tests.lab.mutant import Mutant
from tests.lab.ring.autopilot.mutants import MUTANTS
from tests.lab.ring.simulator.run import run
from tests.sim import command
from tests.sim.command import main
from tests.sim.registry import MODELS, SIMULATORS


def test_the_list_names_every_simulator(capsys):
    assert main(["--list"]) == 0
    assert [line.split()[0] for line in capsys.readouterr().out.splitlines()] == list(SIMULATORS)


@pytest.mark.parametrize("name", ["swarm", "facts", "groups", "states", "dictionary", "autopilot"])
@pytest.mark.long
def test_a_seed_repeats_its_trace(name, capsys):
    lines = []
    SIMULATORS[name].run(3, lines.append)
    assert main([name, "--seed", "3", "--trace"]) == 0
    assert lines
    assert "\n".join(lines) in capsys.readouterr().out


def test_a_seed_of_the_ring_has_the_same_nodes_as_in_the_tests(capsys):
    assert main(["ring", "--seed", "5"]) == 0
    assert capsys.readouterr().out.split()[-1] == run(SIMULATORS["ring"].draw(5)).trace.hash


def test_a_broken_rule_fails_the_command_and_says_how_to_repeat_it(capsys):
    (mutant,) = (each for each in MUTANTS if each.origin == "AUTO-FIRST")
    with mutant.alive():
        assert main(["autopilot", "--seeds", "1..1"]) == 1
    printed = capsys.readouterr().out
    assert "seed 1: AUTO-FIRST" in printed
    assert printed.endswith("again: python -m tests.sim autopilot --seed 1\n")


def test_a_large_run_fails_if_it_has_missed_a_rare_state(monkeypatch, capsys):
    monkeypatch.setattr(rare_states, "ENOUGH_SEEDS", 1)
    assert main(["full-stops", "--seeds", "1..1"]) == 1
    printed = capsys.readouterr().out
    assert f" 1 {rare_states.FULL_STOP_SEED}\n" in printed
    assert "never reached: " in printed


@pytest.mark.long
def test_several_processes_meet_the_same(capsys):
    counts = []
    for jobs in "12":
        assert main(["full-stops", "--seeds", "1..8", "--jobs", jobs]) == 0
        counts.append(capsys.readouterr().out.splitlines()[:-1])
    assert counts[0] == counts[1] != []


def test_each_chosen_mutant_gets_a_line(capsys):
    assert main(["mutants", "former life"]) == 0
    line, summary = capsys.readouterr().out.splitlines()
    assert "EVS-E5 at seed 1" in line
    assert summary == "1 of 1 mutants caught"


def test_a_survivor_fails_the_command(monkeypatch, capsys):
    monkeypatch.setattr(command, "SEARCHED", [(SIMULATORS["full-stops"], Mutant("nothing is broken", ""))])
    assert main(["mutants", "full-stops", "--runs", "2"]) == 1
    assert "nothing is broken: SURVIVED 2 runs" in capsys.readouterr().out


def test_unknown_names_are_refused():
    assert main(["rign"]) == 2
    with pytest.raises(SystemExit, match="2"):
        main(["mutants", "no such mutant"])


@pytest.mark.parametrize(
    ("argv", "ending"), [([], ["--tier", "simulators"]), (["-x"], ["simulators", "-x"]), (["models"], [MODELS[-1]])]
)
def test_pytest_gets_the_printed_seed_and_decides_the_exit_code(argv, ending, monkeypatch, capsys):
    calls = []

    def pretend(words, env, **_):
        calls.append((words[-len(ending) :], env["TEST_SEED"]))
        return SimpleNamespace(returncode=1)

    monkeypatch.setattr(subprocess, "run", pretend)
    monkeypatch.delenv("TEST_SEED", raising=False)
    assert main(argv) == 1
    fresh = capsys.readouterr().out.strip().removeprefix("TEST_SEED=")
    monkeypatch.setenv("TEST_SEED", "7")
    main(argv)
    assert calls == [(ending, fresh), (ending, "7")]
