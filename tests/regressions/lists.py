"""Reads the tests that the lists in this directory name."""

import ast
import re
from functools import cache
from pathlib import Path

from tests.effort import ROOT

LISTS = Path(__file__).parent
#: Short names of files; each list says which of them it uses.
SHORT = {
    "tokens": "tests/vsync/scenarios/test_corosync_tokens.py",
    "membership": "tests/vsync/scenarios/test_corosync_membership.py",
    "others": "tests/vsync/scenarios/test_others.py",
    "found": "tests/vsync/scenarios/test_found_here.py",
    "flight": "tests/dlm/scenarios/test_in_flight.py",
    "values": "tests/dlm/scenarios/test_values_and_grants.py",
    "members": "tests/dlm/scenarios/test_members.py",
    "relatives": "tests/dlm/scenarios/test_plocks_and_lck.py",
    "guarantees": "tests/dlm/scenarios/test_guarantees.py",
    "clients": "tests/dlm/client/scenarios/test_guaranteed_locks.py",
    "majority": "tests/dlm/scenarios/test_lost_majority.py",
    **{word: f"tests/dlm/scenarios/test_pitfalls_{word}.py" for word in ("chain", "time", "names", "join")},
}


def references(name):
    """Yield each ``file::test`` of a list. In it, … stands for the previous file, or for the rest of a name."""
    for text in re.findall(r"`([^`]*(?:::|…_)[^`]*)`", (LISTS / f"{name}.md").read_text(encoding="utf-8")):
        if not text.startswith("…"):
            file = SHORT.get(text.split("::")[0], text.split("::")[0])
        yield file, text.split("::")[-1]


@cache
def _functions_in(file):
    """Return the names of the functions in a file. Those of methods begin with their class."""
    found = []
    for node in ast.parse((ROOT / file).read_bytes()).body:
        prefix, members = (f"{node.name}::", node.body) if isinstance(node, ast.ClassDef) else ("", [node])
        found += [
            prefix + each.name for each in members if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)
        ]
    return found


def resolve(file, test):
    """Return the node ids of the functions that a reference means. It may name a whole class."""
    pattern = re.compile(re.escape(test).replace("…", r"\w*"))
    return [f"{file}::{name}" for name in _functions_in(file) if any(map(pattern.fullmatch, name.split("::")))]
