"""The commands call a lock suspended while its program can resume it, and lost only after that."""

import json

import pytest

from dlm.cli import main
from dlm.testing.clusters import MemoryCluster


@pytest.fixture
def cluster():
    with MemoryCluster() as started, started.frozen(), started.on("b"):
        yield started


@pytest.fixture
def held(cluster):
    """A lock whose daemon has crashed."""
    handle = cluster.connect("a", name="worker").acquire("job", mode="PR")
    cluster.advance(2)
    cluster.kill("a")
    cluster.settle()
    return handle


@pytest.fixture
def run(capsys):
    return lambda *words: (main(words), *capsys.readouterr())


def printed_events(run):
    return [line.split()[2] for line in run("history", "job")[1].splitlines() if "worker" in line]


def json_events(run):
    events = json.loads(run("history", "job", "--json")[1])["history"]["events"]
    assert not [event for event in events if "suspended" in event]
    return [event["what"] for event in events if event["program"] == "worker"]


@pytest.mark.parametrize("options", [(), ("--why",)])
def test_show_names_a_suspended_lock(held, run, options):
    code, _, said = run("show", "job", *options)
    assert code == 1
    assert said.startswith("dlm: 'job' is suspended for ")
    assert "worker" in said
    assert f"PR, fence {held.fence}" in said
    assert "nobody holds" not in said


def test_show_names_a_suspended_lock_beside_a_holder(cluster, held, run):
    with cluster.connect("c", name="reader").lock("job", mode="PR"):
        code, table, said = run("show", "job")
    assert (code, "reader" in table, "worker" in table, "suspended" in said) == (0, True, False, True)


def test_show_forgets_a_suspended_lock_when_it_is_lost(cluster, held, run):
    cluster.connect("c").acquire("job").release()
    assert run("show", "job") == (1, "", "dlm: nobody holds or waits for 'job'\n")


def test_the_json_of_show_has_no_suspended_lock(held, run):
    code, text, said = run("show", "job", "--json")
    assert (code, json.loads(text), said) == (1, {"v": 2, "lock": None}, "")


def test_history_says_suspended_of_a_lock_that_continues(cluster, held, run):
    assert printed_events(run)[-1] == "suspended"
    cluster.restart("a")
    cluster.settle()
    assert held.wait_valid(30)
    assert printed_events(run)[-2:] == ["suspended", "resumed"]
    assert json_events(run)[-2:] == ["lost", "resumed"]


def test_history_says_lost_only_of_the_suspension_that_a_rival_has_ended(cluster, held, run):
    cluster.restart("a")
    cluster.settle()
    assert held.wait_valid(30)
    cluster.kill("a")
    cluster.settle()
    cluster.connect("c").acquire("job").release()
    assert printed_events(run)[-3:] == ["suspended", "resumed", "lost"]


def test_break_says_that_a_suspended_lock_is_now_lost(cluster, held, run):
    code, _, said = run("break", "job")
    assert code == 1
    assert said.startswith("dlm: the suspended lock of ")
    assert said.endswith(" on 'job' is now lost\n")
    assert printed_events(run)[-1] == "lost"
