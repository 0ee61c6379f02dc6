"""``dlm break`` with the name of a recipe, and the commands that it suggests."""

import subprocess

import pytest

import dlm
from dlm.recipes import by_name


def suggested(said):
    """Return the arguments of each suggested command, as a shell passes them."""
    commands = [line.strip().removeprefix("dlm ") for line in said.splitlines() if line.startswith("    dlm ")]
    printed = (subprocess.check_output(["bash", "-c", f"printf '%s\\0' {each}"], text=True) for each in commands)
    return [words.split("\0")[:-1] for words in printed]


def test_an_election_loses_its_leader(memory, dlm_says):
    term = memory.connect("a", name="chief").election("x").campaign()
    code, said, _ = dlm_says("break", "x")
    assert (code, term.valid) == (0, False)
    assert said.startswith("took the election 'x' from process ")
    assert said.endswith(f"(chief) of node a, fence {term.fence}\n")


def test_a_semaphore_loses_one_permit_or_all(memory, dlm_says):
    permits = [memory.connect(node).semaphore("x", 3).acquire() for node in "abc"]
    assert dlm_says("break", "x", "--fence", str(permits[1].fence))[0] == 0
    assert [each.valid for each in permits] == [True, False, True]
    assert dlm_says("break", "x")[0] == 0
    assert not any(each.valid for each in permits)


@pytest.mark.parametrize("kind", ["election", "semaphore"])
def test_a_refusal_names_the_recipe(memory, dlm_says, monkeypatch, kind):
    async def refuse(*_):
        raise dlm.PermissionDenied("it is another user's")

    locks = memory.connect("a")
    held = locks.election("x").campaign() if kind == "election" else locks.semaphore("x", 2).acquire()
    monkeypatch.setattr(by_name, "_ask", refuse)
    code, _, said = dlm_says("break", "x")
    assert (code, held.valid) == (1, True)
    assert said.startswith(f"dlm: the {kind} 'x' stays with process ")


def test_a_counter_loses_its_holder_and_keeps_its_value(memory, dlm_says):
    locks = memory.connect("a")
    locks.counter("x").add(7)
    assert dlm_says("break", "x")[0] == 1
    held = locks.acquire("x/counter")
    assert (dlm_says("break", "x")[0], held.valid, memory.connect("c").counter("x").value) == (0, False, 7)


def test_plain_locks_with_similar_names_are_spared(memory, dlm_says):
    held = memory.connect("a").acquire_all("x/leader", "x/permits", "x/permits/0", "x/counter")
    assert (dlm_says("break", "x")[0], held.valid) == (1, True)


@pytest.mark.parametrize("name", ["x", "-x", "line\nfeed", "two words"])
@pytest.mark.long(except_every=3)
def test_an_ambiguous_name_is_refused_with_a_command_for_each_holder(memory, dlm_says, name):
    locks = memory.connect("a", space="web")
    handles = [locks.acquire(name), locks.election(name).campaign(), locks.semaphore(name, 2).acquire()]
    code, _, said = dlm_says("break", "--space", "web", "--", name)
    assert (code, "ambiguous" in said) == (1, True)
    for at, words in zip(range(3), suggested(said), strict=True):
        assert [each.valid for each in handles] == [False] * at + [True] * (3 - at)
        assert dlm_says(*words)[0] == 0
    assert not handles[-1].valid


def test_a_suggested_command_spares_the_successors(memory, dlm_says):
    locks = memory.connect("a")
    with locks.lock("x"), locks.election("x").campaign():
        commands = suggested(dlm_says("break", "x")[2])
    successors = locks.acquire("x"), locks.election("x").campaign()
    assert [dlm_says(*words)[0] for words in commands] == [1, 1]
    assert all(each.valid for each in successors)


def test_a_suspended_lock_makes_a_name_ambiguous(memory, dlm_says):
    memory.connect("a").acquire("x")
    term = memory.connect("c").election("x").campaign()
    memory.advance(2)
    memory.kill("a")
    memory.settle()
    code, _, said = dlm_says("break", "x")
    assert (code, "ambiguous" in said, term.valid) == (1, True, True)
