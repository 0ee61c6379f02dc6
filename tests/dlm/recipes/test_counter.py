"""Counters: every change counts, once."""

from __future__ import annotations

from typing import Any

import pytest

import dlm


def test_an_addition_with_a_time_out_ends_while_the_ring_stands_still(
    channel: Any, locks: dlm.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dlm.recipes.counter.TRY_PATIENCE_S", 0.01)
    channel.script["unlock"] = lambda args: channel.PENDING
    with locks.counter("n") as counter, pytest.raises(dlm.LockLost, match="not known"):
        counter.add(timeout=0.01)


def test_a_daemon_that_ends_just_after_the_grant_has_added_nothing(channel: Any, locks: dlm.Client) -> None:
    with locks.counter("n") as counter:
        channel.script["lock"] = lambda args: channel.end("killed") or channel.grant(args)
        with pytest.raises(dlm.NotConnected, match="the daemon exited"):
            counter.add()
