"""The measurement of costs, and their record."""

import json
import os

import pytest

from tests.selection import record
from tests.selection.project import run_pytest
from tests.selection.record import Cost, Record

#: The worker is an orphan, like the daemon that ``vsync init`` starts.
BURNERS = """
import pytest, subprocess, sys

def burn():
    program = "import os, time\\nif not os.fork():\\n while time.process_time() < 0.3: pass"
    subprocess.run([sys.executable, "-S", "-c", program], capture_output=True)

@pytest.fixture(scope="module")
def shared(): burn()

def test_busy(): burn()
def test_idle(shared): ...
def test_failing(): assert False
"""


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="a control group needs root")
def test_orphans_count_and_shared_fixtures_count_separately(tmp_path):
    (tmp_path / "test_it.py").write_text(BURNERS)
    assert "1 failed, 2 passed" in run_pytest("--costs=costs", cwd=tmp_path).stdout
    busy, idle = map(json.loads, (tmp_path / "costs").read_text().splitlines())
    assert min(busy["cpu"], idle["shared"]) >= 0.3 > max(busy["shared"], idle["cpu"])


def test_an_update_replaces_what_was_measured_and_drops_what_is_gone(tmp_path):
    old = Cost(1, 9, 9)
    before = Record({"a.py::kept": old, "a.py::gone": old, "b.py::T::new": old}, {"a.py": 1, "b.py": 9})
    rows = [
        {"case": f"b.py::T::new[{n}]", "cpu": cpu, "real": 4, "shared": 1} for n, cpu in ((0, 7), (0, 1), (1, 2))
    ]
    record.write(record.updated(before, rows, {"a.py::kept": 1, "b.py::T::new": 3}), tmp_path / "costs")
    after = Record({"a.py::kept": old, "b.py::T::new": Cost(3, 1.5, 4)}, {"a.py": 1, "b.py": 2})
    assert record.read(tmp_path / "costs") == after
