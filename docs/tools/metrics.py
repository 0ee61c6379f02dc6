"""The page of metrics."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from dlm.monitoring.metrics import JOBS, LOCKS
from docs.tools.text import markdown
from vsync.monitoring.metrics import exporter
from vsync.monitoring.metrics.metric import NODE, Metric

RULES = Path(__file__).parents[2] / "configs/monitoring/alerts.yml"
_LABEL = r"\{\{ \$(?:labels\.)?(\w+).*?\}\}"
PARTS: dict[str, tuple[Metric[Any], ...]] = {
    "Health": (*exporter.DAEMON, *exporter.CHECK),
    "Node": NODE,
    "Locks": (*LOCKS, *JOBS),
}


def blocks() -> Iterator[str]:
    """Give the paragraphs of the page."""
    yield "# Metrics"
    yield (
        "The [exporter](../monitoring.md), `vsync metrics`, serves the following metrics. Names that end in\n"
        "`_total` are counters, and all others are gauges. Labels are shown in braces. Every member reports the\n"
        "same values for `dlm_cluster_*`, so aggregate these metrics with `max`, not `sum`."
    )
    for title, metrics in PARTS.items():
        yield f"## {title}"
        yield "\n".join(map(_line, metrics))
    yield "## Alerts"
    yield "See the [alert rules](../../configs/monitoring/alerts.yml) for the condition and remedy of each alert."
    yield "\n".join(map(_alert, RULES.read_text().split("- alert: ")[1:]))


def _alert(rule: str) -> str:
    fields = dict(re.findall(r"(?m)^ +(for|labels|summary): (.*)$", rule))
    severity = re.findall(r"severity: (\w+)", fields["labels"])[0]
    summary = re.sub(_LABEL, lambda found: found[1].upper(), fields["summary"].strip('"'))
    after = f" after {fields['for']}" if "for" in fields else ""
    return f"- `{rule.split()[0]}`, {severity}{after}: {summary}"


def _line(metric: Metric[Any]) -> str:
    labels = f"{{{','.join(metric.labels)}}}" if metric.labels else ""
    return f"- `{metric.name}{labels}`: {markdown(metric.meaning)}"
