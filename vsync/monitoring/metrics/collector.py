"""All metrics of one look at a daemon, for ``prometheus_client``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import TypeVar

from prometheus_client import core
from prometheus_client.registry import Collector

from vsync.client.probe import Probe
from vsync.client.readiness import TROUBLES, why_not_ready
from vsync.monitoring.extension import Scrape
from vsync.monitoring.health import CHECKS, Finding, Level, findings, level, unreachable
from vsync.monitoring.metrics.metric import Metric, one_of
from vsync.monitoring.metrics.node import NODE

Source = TypeVar("Source")


def _count(found: Sequence[Finding]) -> dict[tuple[str, str], int]:
    counts = Counter((each.check, each.level) for each in found)
    levels = (Level.WARNING, Level.CRITICAL)
    return {(check, each.name.lower()): counts[check, each] for check in CHECKS for each in levels}


# fmt: off
DAEMON: tuple[Metric[Probe], ...] = (
    Metric("vsync_up", "1 if the daemon returned its status to the exporter.",
           lambda seen: seen.status is not None),
    Metric("vsync_unreachable", "1 if the exporter could not get the daemon's status for this reason.",
           lambda seen: one_of(TROUBLES, seen.trouble.kind if seen.trouble else None), ("reason",)),
    Metric("vsync_ready", "1 if the node is ready to grant locks, which means that /readyz succeeds.",
           lambda seen: why_not_ready(seen) is None),
)
CHECK: tuple[Metric[Sequence[Finding]], ...] = (
    Metric("vsync_check_level", "Exit code of vsync check: 0 OK, 1 warning, 2 critical, 3 unknown.", level),
    Metric("vsync_check_findings", "Number of problems that vsync check reports.", _count, ("check", "level")),
)
# fmt: on


class StatusCollector(Collector):
    """Has no memory: a daemon that gives no status has no old values either."""

    def __init__(self, seen: Probe, scrape: Scrape) -> None:
        self._seen = seen
        self._scrape = scrape

    def collect(self) -> Iterator[core.Metric]:
        """Yield the metrics that have a value."""
        status, trouble = self._seen.status, self._seen.trouble
        yield from _families(DAEMON, self._seen)
        if trouble is not None:
            yield from _families(CHECK, [unreachable(trouble)])
        if status is not None:
            yield from _families(CHECK, findings(status))
            yield from _families(NODE, status)
            for metrics, source in self._scrape(status):
                yield from _families(metrics, source)


def _families(metrics: Iterable[Metric[Source]], source: Source) -> Iterator[core.Metric]:
    for metric in metrics:
        kind = core.CounterMetricFamily if metric.name.endswith("_total") else core.GaugeMetricFamily
        family = kind(metric.name, metric.meaning, labels=metric.labels)
        for labels, value in metric.samples(source):
            family.add_metric(labels, value)
        if family.samples:
            yield family
