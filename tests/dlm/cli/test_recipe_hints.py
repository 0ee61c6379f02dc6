"""``dlm show`` with the name of a recipe."""

import os

import pytest

from dlm.cli import main
from tests.waiting import until


@pytest.fixture
def show(three, monkeypatch, capsys):
    monkeypatch.setattr("dlm.connect", lambda *_, **__: three.client("b"))

    def shown(name):
        assert main(["show", "--fresh", name]) == 1
        return capsys.readouterr().err

    return shown


def test_show_names_the_leader_of_an_election(three, name, show):
    with three.client("a").election(name).campaign():
        assert f"the election '{name}' is led by process {os.getpid()} (" in show(name)
        assert f"of node a; see dlm ls {name}/leader" in show(name)


def test_show_points_to_the_other_recipes(three, name, show, in_thread):
    locks = three.client("a")
    with locks.semaphore(name, 2), locks.counter(name) as counter:
        counter.add()
        party = in_thread(locks.barrier(name, 2).wait)
        until(lambda: f"the barrier '{name}' is in use" in show(name), "the first party")
        assert f"the semaphore '{name}' is in use" in show(name)
        assert f"the counter '{name}' is in use" in show(name)
        three.client("c").barrier(name, 2).wait()
        party.outcome()
