"""The rules that choose the cases of the gate."""

from types import SimpleNamespace

import pytest

from tests.regressions.lists import named_tests
from tests.selection import gate, record
from tests.selection.parts import parts_of
from tests.selection.record import Cost, Record

FILE = "tests/live/test_it.py"


class Item:
    def __init__(self, name, *marks, file=FILE, module=None):
        self.name, self.nodeid, self.module = name, f"{file}::{name}", module
        self.iter_markers = lambda: [SimpleNamespace(name=mark) for mark in marks]


@pytest.fixture
def chosen(monkeypatch):
    """Return the names of the items that the gate takes if their functions cost so many CPU seconds."""

    def chosen(items, shared=0, **costs):
        functions = {f"{FILE}::{name}": Cost(1, cpu, cpu) for name, cpu in costs.items()}
        monkeypatch.setattr(record, "read", lambda: Record(functions, {FILE: shared}))
        return sorted(item.name for item in gate.in_gate(items))

    return chosen


def test_a_new_test_is_in_the_gate_unless_it_is_long(chosen):
    assert chosen([Item("new"), Item("slow", "long")]) == ["new"]


def test_a_costly_test_is_left_to_its_group(chosen):
    assert chosen([Item("cheap"), Item("costly")], cheap=0.1, costly=5) == ["cheap"]


def test_a_large_matrix_contributes_its_first_cases(chosen):
    assert chosen([Item(f"matrix[{case}]") for case in range(9)], matrix=0.9) == ["matrix[0]", "matrix[1]"]


def test_the_main_case_is_the_first_affordable_one_or_else_the_cheapest(chosen):
    items = [Item(name, "live", "long") for name in ("soak", "main[mutant:x]", "main[real]", "other")]
    assert chosen(items, soak=100, main=3, other=1) == ["main[real]"]
    assert chosen(items, soak=100, main=20, other=10) == ["other"]
    assert chosen(items, shared=100, soak=100, main=3, other=1) == []


def test_a_new_live_file_has_a_main_case(chosen):
    assert chosen([Item(name, "live", "long") for name in ("main", "other")]) == ["main"]


def test_a_test_of_a_guarantee_is_in_the_gate_although_it_is_long():
    file, _, name = named_tests("guarantees")[0].partition("::")
    real, mutant = (Item(f"{name}[{case}]", "long", file=file) for case in ("real", "mutant:x"))
    assert gate.in_gate([real, mutant]) == {real}


def test_only_a_file_that_depends_on_the_seed_runs_twice():
    fixed, seeded = Item("fixed"), Item("seeded", module=SimpleNamespace(FRESH_SEED=0))
    costly = Item("costly", "long")
    assert parts_of([fixed, seeded, costly]) == {fixed: {"gate"}, seeded: {"gate", "storms"}, costly: {"storms"}}


def test_an_addition_whose_case_was_renamed_is_noticed(monkeypatch):
    monkeypatch.setattr(gate, "additions", lambda: [f"{FILE}::upgrade{case}" for case in ("", "[old]", "[new]")])
    assert gate.missing_additions([Item("upgrade[new]")]) == [f"{FILE}::upgrade[old]"]
