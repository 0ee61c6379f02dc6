"""The arithmetic of the benchmark commands, and their handling of signals."""

import signal
from types import SimpleNamespace

import pytest

from vsync.testing import benchmark


@pytest.mark.parametrize(("batch", "expected"), [(1, (100, 100, 5000, 250_000)), (7, (700, 700, None, None))])
def test_the_figures_leave_out_the_warm_up(monkeypatch, batch, expected):
    def step():
        now[0] += next(lengths)

    now, lengths = [0.0], iter([0.02] * benchmark.WARM_UP + [0.005] * 98 + [0.25, 0.26])
    monkeypatch.setattr(benchmark, "time", SimpleNamespace(perf_counter=lambda: now[0]))
    assert benchmark.measure(step, 0.9, batch) == expected


def test_only_the_first_signal_interrupts():
    before, cleaned = signal.getsignal(signal.SIGTERM), []

    def work():
        try:
            signal.raise_signal(signal.SIGTERM)
        finally:
            signal.raise_signal(signal.SIGINT)
            cleaned.append(True)

    with pytest.raises(SystemExit, match="143"), benchmark.ending_on_signals():
        work()
    assert cleaned
    assert signal.getsignal(signal.SIGTERM) == before
