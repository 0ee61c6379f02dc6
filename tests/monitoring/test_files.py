"""Rules, dashboard and page fit the exporter, and promtool accepts them."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from dlm.monitoring import metrics
from dlm.node.requests.wait_reasons import FOR
from dlm.table.copies.table_copy import State
from tests.monitoring.stage import CONFIGS, ROOT, RULES, promtool
from vsync.monitoring.health import CHECKS
from vsync.monitoring.metrics import exporter
from vsync.monitoring.metrics.metric import NODE

METRICS = (*exporter.DAEMON, *exporter.CHECK, *NODE, *metrics.LOCKS, *metrics.JOBS)
PAGE = (ROOT / "docs/monitoring.md").read_text()
REFERENCE = (ROOT / "docs/reference/metrics.md").read_text()
CASES = Path(__file__).with_name("alerts_test.yml")


@pytest.mark.live
def test_promtool_accepts_the_configuration_and_the_rules_fire_in_time():
    promtool("check", "config", "--lint-fatal", CONFIGS / "prometheus.yml")
    promtool("test", "rules", CASES)


def test_every_alert_has_a_remedy_a_test_and_a_row():
    alerts = re.findall(r"- alert: (\w+)", RULES)
    assert RULES.count("description:") == len(alerts)
    assert set(re.findall(r'alertname="(\w+)"', CASES.read_text())) == set(alerts)
    assert re.findall(r"^- `(Vsync\w+)`", REFERENCE, re.MULTILINE) == alerts
    assert set(re.search(r'check!~"(.*?)"', RULES)[1].split("|")) < set(CHECKS)


def test_the_page_lists_every_metric():
    for metric in METRICS:
        labels = f"{{{','.join(metric.labels)}}}" if metric.labels else ""
        assert f"- `{metric.name}{labels}`: {metric.meaning}\n" in REFERENCE


def test_only_metrics_that_exist_are_used():
    text = RULES + PAGE + REFERENCE + (CONFIGS / "dashboard.json").read_text()
    assert set(re.findall(r"\b(?:vsync|dlm)_\w*[a-z]\b", text)) == {metric.name for metric in METRICS}


def test_labels_have_all_words_of_the_lock_service():
    assert set(metrics.REASONS) == set(FOR)
    assert set(metrics.STATES) == {state.value.replace(" ", "_") for state in State}
