"""The commands name the holders of permits and the leaders, and do not mistake a waiter for one."""

import json
import os
import threading
from contextlib import ExitStack, closing

import pytest

import dlm
from dlm.cli import main
from dlm.monitoring.long_waits import longest_wait
from dlm.monitoring.metrics import LOCKS
from tests.waiting import until


@pytest.fixture
def program(three):
    with ExitStack() as stack:
        yield lambda name, node="a": stack.enter_context(closing(dlm.Client(three.nodes[node], name=name)))


@pytest.fixture
def run(three, monkeypatch, capsys):
    monkeypatch.setattr("dlm.connect", lambda *_, **__: three.client("c"))

    def output(*words):
        main(words)
        return capsys.readouterr().out

    return output


@pytest.fixture(params=["fixed", "resizable"])
def semaphore(request, program, name, in_thread):
    """``owner`` has both permits, and ``first`` and ``second`` wait."""
    resizable = request.param == "resizable"
    gate = f"{name}/permits"
    locks, onlooker = program("owner"), program("onlooker", "c")
    permits = [locks.semaphore(name, 2, resizable=resizable).try_acquire() for _ in range(2)]
    in_thread(program("first", "b").semaphore(name, 2, resizable=resizable).acquire)
    until(lambda: onlooker.contenders(gate), "the first waiter")
    in_thread(program("second", "b").semaphore(name, 2, resizable=resizable).acquire)
    until(lambda: "second" in [each.program for each in onlooker.contenders(gate) or ()], "the second waiter")
    return permits


@pytest.fixture
def election(program, name, in_thread):
    term, onlooker = program("chief").election(name, identity="http://a:8000").campaign(), program("onlooker", "c")
    in_thread(program("standby", "b").election(name).campaign)
    until(lambda: onlooker.contenders(f"{name}/leader"), "the candidate")
    return term


def programs(rows):
    return [row["program"] for row in rows]


def longest_wait_metric(status):
    (metric,) = (each for each in LOCKS if each.name == "dlm_cluster_longest_wait_seconds")
    return metric.read(status["services"]["dlm"])


def test_show_explains_a_semaphore(semaphore, name, run):
    for words in ([name], ["--why", name], ["--why", f"{name}/permits"]):
        title, *lines = run("show", *words).splitlines()
        assert title == f"semaphore {name}:"
        assert [line.partition("(")[2].partition(", for ")[0] for line in lines] == [
            *(f"owner) of node a holds permit {each.number} with fence {each.fence}" for each in semaphore),
            "first) of node b waits for a permit",
            "second) of node b waits for a permit",
        ]
    found = json.loads(run("show", "--json", name))
    (recipe,) = found["recipes"]
    assert (found["lock"], recipe["kind"], programs(recipe["waiters"])) == (None, "semaphore", ["first", "second"])


def test_show_explains_an_election(election, name, run):
    _, identity, leader, candidate = run("show", "--why", name).splitlines()
    assert identity == "  identity: http://a:8000"
    assert f"(chief) of node a is the leader in term {election.fence}, for " in leader
    assert json.loads(run("show", "--json", name))["recipes"][0]["identity"] == "http://a:8000"
    assert candidate.endswith("(standby) of node b is a standby candidate")


def test_show_succeeds_for_each_kind_and_lists_all_with_one_name(program, name, run):
    locks = program("owner")
    for take in (locks.election(name).campaign, locks.semaphore(name, 2).acquire):
        with take():
            assert main(["show", "--fresh", name]) == 0
    locks.counter(name).add(7)
    assert main(["show", "--fresh", name]) == 0
    assert run("show", name).endswith(f"counter {name}:\n  value: 7\n")
    with locks.lock(name), locks.election(name).campaign():
        titles = [
            line.split()[0] for line in run("show", "--fresh", name).splitlines() if line.endswith(f" {name}:")
        ]
        assert (titles, "resource:" in run("show", name)) == (["election", "counter"], True)


@pytest.fixture
def job(program, name, in_thread):
    """``runner`` runs the job, and ``standby`` waits for it."""
    began, ends, onlooker = threading.Event(), threading.Event(), program("onlooker", "c")
    runner = in_thread(lambda: program("runner").once_per(name, 86_400, lambda _: (began.set(), ends.wait(60))))
    assert began.wait(60)
    standby = in_thread(lambda: program("standby", "b").once_per(name, 86_400, id))
    until(lambda: onlooker.contenders(name), "the standby")
    yield lambda: (ends.set(), runner.outcome(), standby.outcome())
    ends.set()


def test_show_explains_a_job(job, name, run):
    title, record, runner, standby = run("show", name).splitlines()
    assert (title, record) == (f"periodic job {name}:", "  record: -")
    assert "(runner) of node a holds the periodic job with fence " in runner
    assert standby.endswith("(standby) of node b is a standby")
    job()
    assert run("show", "--fresh", name).splitlines()[1].startswith("  record: ran ")


def test_check_does_not_advise_killing_a_job_that_has_a_standby(job, three, name):
    finding = until(lambda: longest_wait(three.nodes["c"].status(), 1))
    assert [step.command for step in finding.steps] == [f"dlm show {name}"]
    assert "kill" not in finding.remedy


def test_the_anchor_of_a_semaphore_is_no_pin(program, name, run):
    locks = program("owner")
    with locks.semaphore(name, 2):
        assert run("show", "--fresh", f"{name}/permits").splitlines()[-1].split()[0] == "anchor"
        assert [(one.anchor, one.pinned) for one in locks.holders(f"{name}/permits")] == [(True, False)]
        assert "the anchor of a semaphore" in str(locks.why(f"{name}/permits"))


def test_show_points_to_a_barrier(program, name, run, in_thread, capsys):
    party = in_thread(program("first").barrier(name, 2).wait)
    until(
        lambda: main(["show", name]) and f"see dlm ls {name}/barrier" in capsys.readouterr().err, "the first party"
    )
    program("second", "b").barrier(name, 2).wait()
    party.outcome()


def test_why_names_the_holders_of_permits(semaphore, name, program):
    why = program("onlooker", "c").why(f"{name}/permits")
    assert [each.party.program for each in why.waits[0].permit_holders] == ["owner", "owner"]
    assert ["(owner)" in line for line in str(why).splitlines() if " holds " in line] == [True, True]


@pytest.mark.parametrize(
    "options", [[], ["--node", "a"], ["--node", "b"], ["--pid", str(os.getpid())], ["--limit", "1"]]
)
def test_ls_has_one_row_for_a_semaphore(semaphore, name, run, options):
    _, row = run("ls", name, *options).splitlines()
    cells = [cell.partition("/")[0] for cell in row.split()]
    assert cells == [name, "semaphore", "a", "a", "b", "b", "-", "-", "owner"]
    assert len(json.loads(run("ls", "--json", name))["locks"]) == 3


def test_ls_waiting_has_one_row_for_each_waiter(semaphore, election, name, run):
    rows = [row.split() for row in run("ls", "--waiting", name).splitlines()[1:]]
    assert sorted((row[0], row[3], row[6], row[-1]) for row in rows) == [
        (name, "leadership", "standby", "chief"),
        (name, "permit", "first", "owner"),
        (name, "permit", "second", "owner"),
    ]
    waits = json.loads(run("ls", "--waiting", "--json", name))["waits"]
    (second,) = (wait for wait in waits if wait["program"] == "second")
    assert (programs(second["by"]), programs(second["recipe"]["holders"])) == (["first"], ["owner", "owner"])


def test_check_never_blames_a_waiter(semaphore, three, name):
    def finding_when(program):
        status = three.nodes["c"].status()
        wait = status["services"]["dlm"]["longest_blocked"]
        return wait and wait["program"] == program and longest_wait(status, 1)

    findings = [until(lambda: finding_when("first"))]
    semaphore[0].release()
    findings.append(until(lambda: finding_when("second")))
    for finding in findings:
        assert f"permit of the semaphore {name}, whose permits are held by" in finding.cause
        assert "(owner)" in finding.cause
        assert f"dlm show {name}" in finding.remedy
        assert "kill" not in finding.remedy


def test_a_standby_candidate_is_not_a_long_wait(election, three, name, program, in_thread):
    status = three.nodes["c"].status()
    assert status["services"]["dlm"]["longest_wait"]["program"] == "standby"
    assert (longest_wait(status, 1), longest_wait_metric(status)) == (None, 0)
    with program("plain").lock(f"{name}/team/leader", cache=False):
        in_thread(lambda: program("rival", "b").acquire(f"{name}/team/leader"))
        assert "(plain)" in until(lambda: longest_wait(three.nodes["c"].status(), 1)).cause
        assert longest_wait_metric(three.nodes["c"].status()) > 0


def test_plain_locks_with_similar_names_stay_plain(program, name, run):
    names = [f"{name}/leader", f"{name}/permits", f"{name}/permits/0"]
    with program("plain").all(*names):
        assert [row.split()[:2] for row in run("ls", "--fresh", name).splitlines()[1:]] == [
            [n, "EX"] for n in names
        ]


def test_a_plain_lock_that_stores_its_fencing_token_is_no_election(program, three, name, run, in_thread):
    with program("plain").lock(f"{name}/leader", cache=False) as held:
        held.convert("EX", value=held.fence.to_bytes(8, "big"))
        in_thread(lambda: program("rival", "b").acquire(f"{name}/leader"))
        until(lambda: three.nodes["c"].status()["services"]["dlm"]["longest_wait"])
        assert longest_wait_metric(three.nodes["c"].status()) > 0
        assert run("ls", name).splitlines()[1].split()[:2] == [f"{name}/leader", "EX"]
