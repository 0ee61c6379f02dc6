"""mypy finds a wrong key of the status in brackets, but not after ``get`` or before ``in``. This test does."""

from __future__ import annotations

import ast
import re
from pathlib import Path
from typing import is_typeddict

import pytest

from dlm.types import status
from vsync.monitoring.health.finding import Details
from vsync.types.status import node, replicas

ROOT = Path(__file__).parents[2] / "vsync"
READERS = [
    *ROOT.glob("monitoring/health/*.py"), *ROOT.glob("monitoring/metrics/*.py"),
    ROOT / "monitoring/web/monitor.py",
    *(ROOT.parent / f"dlm/monitoring/{name}.py" for name in ("long_waits", "metrics", "page")),
]  # fmt: skip
MODULES = status, node, replicas
TYPES = [each for module in MODULES for each in vars(module).values() if is_typeddict(each)]
KEYS = {key for each in TYPES for key in each.__annotations__}
OTHER_TEXT = {"Accept", ":", "after", "text", "path"}  #: that is looked up in something else


def looked_up(source: str) -> set[str]:
    found = []
    for each in ast.walk(ast.parse(source)):
        match each:
            case ast.Call(ast.Attribute(attr="get"), [ast.Constant(str(key)), *_]):
                found.append(key)
            case ast.Compare(ast.Constant(str(key)), [ast.In() | ast.NotIn()]):
                found.append(key)
    return set(found)


@pytest.mark.parametrize("path", READERS, ids=lambda path: f"{path.parent.name}.{path.stem}")
def test_each_key_is_one_of_the_status(path):
    keys = set(Details.__annotations__) if path.name == "remedies.py" else KEYS  # it reads no status
    assert not looked_up(path.read_text()) - keys - OTHER_TEXT


def test_the_ring_counts_what_metrics_read():
    """It lists a counter only once it has counted something, so a wrong name would give 0 for ever."""
    ring = "".join(path.read_text() for path in ROOT.glob("ring/**/*.py"))
    names = re.findall(r'_counted\((f?"[^"]+")', (ROOT / "monitoring/metrics/metric.py").read_text())
    assert len(names) > 5
    assert not [name for name in names if f"counters[{name}]" not in ring and name != '"operational_entered"']
    assert '_entered"]' in ring
    assert '_token_lost"]' in ring


def test_a_wrong_key_is_seen():
    assert looked_up('status.get("factz", ()) or "remot" in status') - KEYS == {"factz", "remot"}
