"""``python -m tests.lab.lock_bench.compare`` measures the daemons and the client library of each directory."""

from pathlib import Path

import pytest

import dlm
from tests.lab.lock_bench.compare.command import main, speedups
from tests.lab.lock_bench.compare.loads import LOADS, RATE
from tests.lab.ring_bench.report.rows import Sample

ROOT = Path(dlm.__file__).parents[1]
DELAY_US = 200_000
SLOW_ACQUIRE = f"""
import time

def acquire(*args, original=Client.acquire, **options):
    time.sleep({DELAY_US / 1e6})
    return original(*args, **options)

Client.acquire = acquire
"""


def compare(capsys, *arguments):
    """Return the rows of the table. The cell of a system is split into its directory and its transport."""
    assert main([*map(str, arguments), "--rounds", "1", "--turn", "0.1"]) == 0
    heading, *rows = (line.split() for line in capsys.readouterr().out.splitlines() if line)
    heading.insert(heading.index("SYSTEM") + 1, "TRANSPORT")
    return [dict(zip(heading, row, strict=True)) for row in rows]


@pytest.mark.parametrize(("unit", "expected"), [(RATE, [2, 0.25]), ("us", [0.5, 4])])
def test_a_speedup_compares_the_same_round_and_is_above_one_if_better(unit, expected):
    assert speedups([Sample(2), Sample(10)], [Sample(1), Sample(40)], unit) == expected


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
def test_each_checkout_is_measured_with_its_own_library(tmp_path, capsys):
    (tmp_path / "vsync").symlink_to(ROOT / "vsync")
    (tmp_path / "dlm").mkdir()
    for entry in (ROOT / "dlm").iterdir():
        if entry.name not in ("__init__.py", "__pycache__"):
            (tmp_path / "dlm" / entry.name).symlink_to(entry)
    (tmp_path / "dlm/__init__.py").write_text((ROOT / "dlm/__init__.py").read_text() + SLOW_ACQUIRE)
    (tmp_path / "tests/lab").mkdir(parents=True)
    (tmp_path / "tests/lab/__init__.py").write_text("raise ImportError('the loads must be ours')")
    slow, fast = compare(capsys, tmp_path, ROOT, "--only", "sparse", "-t", "udp")
    assert (slow["TRANSPORT"], fast["TRANSPORT"]) == ("udp", "udp")
    assert float(slow["VALUE"]) > DELAY_US
    assert float(fast["SPEEDUP"]) > float(slow["SPEEDUP"]) == 1


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
@pytest.mark.parametrize("load", LOADS)
def test_every_load_has_a_value(load, capsys):
    (row,) = compare(capsys, ROOT, "--only", load)
    assert (row["LOAD"], row["UNIT"]) == (load, LOADS[load].unit)
    assert float(row["VALUE"]) > 0
