"""The page of metrics."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from docs.tools.text import markdown
from vsync.metrics import collector, locks, node
from vsync.metrics.metric import Metric

PARTS: dict[str, tuple[Metric[Any], ...]] = {
    "Health": (*collector.DAEMON, *collector.CHECK),
    "Node": node.NODE,
    "Locks": locks.LOCKS,
}


def blocks() -> Iterator[str]:
    """Give the paragraphs of the page."""
    yield "# Metrics"
    yield (
        "`vsync metrics` serves these. Those with `_total` are counters, the others gauges. Braces hold labels.\n"
        "All members report the same `dlm_cluster_*`: take `max`, not `sum`."
    )
    for title, metrics in PARTS.items():
        yield f"## {title}"
        yield "\n".join(map(_line, metrics))


def _line(metric: Metric[Any]) -> str:
    labels = f"{{{','.join(metric.labels)}}}" if metric.labels else ""
    return f"- `{metric.name}{labels}`: {markdown(metric.meaning)}"
