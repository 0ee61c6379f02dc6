"""The fields of the table's messages are read by name (``dlm.table.bodies``), not as ``body[2]``."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_no_field_of_a_body_is_read_by_its_number():
    files = [
        path for package in ("table", "replication", "node") for path in (ROOT / "dlm" / package).rglob("*.py")
    ]
    lines = [(path.name, line.strip()) for path in files for line in path.read_text().splitlines()]
    assert lines
    assert [(name, line) for name, line in lines if re.search(r"\bbody\[[-:]*\d", line)] == []
