"""Rows of simulated figures. They have no transport."""

from __future__ import annotations

from collections.abc import Mapping

from tests.lab.ring_bench.report.rows import Row, Sample, rows_of


def simulated_rows(
    what: str, case: str, nodes: int, unit: str, own: Sample, peers: Mapping[str, Sample] | None = None
) -> list[Row]:
    """Return the rows of one case, one for each peer."""
    described = {"what": what, "case": case, "nodes": nodes, "unit": unit, "via": "simulated"}
    return rows_of(described | dict.fromkeys(("transport", "size", "callers")), own, peers or {})
