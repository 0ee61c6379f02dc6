"""One function fails members and one admits them, so a reader finds every rule of exclusion from there."""

import re
from pathlib import Path

import vsync.ring

RING = Path(vsync.ring.__file__).parent


def files_with(pattern):
    return {path.name for path in RING.rglob("*.py") if re.search(pattern, path.read_text())}


def test_only_one_module_changes_the_set_of_failed_members():
    assert files_with(r"(\bg|gathering)\.failed( [|&-]?= |\.(add|update|discard|remove|clear)\()") == {"failure.py"}


def test_only_one_module_asks_the_rules_that_keep_a_node_out():
    assert files_with(r"(probation|survey)\.keeps_out\(|\bbacking_off\(") == {"admission.py"}
