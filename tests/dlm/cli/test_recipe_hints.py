"""``dlm show`` and ``dlm break`` with the name of a recipe."""

import os
import re
import subprocess

import pytest

from dlm.cli import main
from tests.waiting import until


@pytest.fixture
def failing(three, monkeypatch, capsys):
    monkeypatch.setattr("dlm.connect", lambda *_, **__: three.client("b"))

    def shown(*words):
        assert main(words) == 1
        return capsys.readouterr()

    return shown


@pytest.fixture
def show(failing):
    return lambda name: failing("show", "--fresh", name).err


def test_break_names_the_leader_of_an_election(three, name, failing):
    with three.client("a").election(name).campaign():
        said = until(lambda: "is led by" in (text := failing("break", name).err) and text, "the leader at node b")
        assert f"the election '{name}' is led by process {os.getpid()} (" in said
        assert f"of node a; see dlm ls {name}/leader" in said


@pytest.mark.parametrize("kind", ["election", "semaphore"])
def test_show_adds_no_complaint_to_a_recipe_that_it_describes(three, name, failing, kind):
    locks = three.client("a")
    with locks.election(name).campaign() if kind == "election" else locks.semaphore(name, 2):
        said = failing("show", "--fresh", name)
    assert (said.out.splitlines()[0], said.err) == (f"{kind} {name}:", "")


def test_show_points_to_the_other_recipes(three, name, show, in_thread):
    locks = three.client("a")
    with locks.counter(name) as counter:
        counter.add()
        party = in_thread(locks.barrier(name, 2).wait)
        until(lambda: f"the barrier '{name}' is in use" in show(name), "the first party")
        assert f"the counter '{name}' exists" in show(name)
        three.client("c").barrier(name, 2).wait()
        party.outcome()


@pytest.mark.parametrize("odd", ["-x", "line\nfeed", "two words"])
def test_the_suggested_command_survives_a_shell(three, name, failing, odd):
    with three.client("a").counter(odd + name) as counter:
        counter.add()
        command = failing("show", "--fresh", "--", odd + name).err.partition("; see dlm ls ")[2]
    words = subprocess.run(["bash", "-c", f"printf '%s\\0' {command}"], capture_output=True, text=True, check=True)
    assert words.stdout.split("\0")[:-1] == ["--"] * odd.startswith("-") + [f"{odd}{name}/counter"]


@pytest.mark.parametrize("kind", ["election", "semaphore"])
def test_break_prints_the_command_that_breaks_the_real_holder(three, name, failing, kind):
    locks = three.client("a")
    held = locks.election(name).campaign() if kind == "election" else locks.semaphore(name, 2).acquire()
    said = until(lambda: re.search(r"dlm (break .*)", failing("break", name).err), "the holder at node b")
    assert held.valid
    assert main(said[1].split()) == 0
    assert held.lost.wait(60)
