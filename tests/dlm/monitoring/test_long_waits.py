"""What ``vsync check`` advises about the longest wait, from made-up statuses."""

import pytest

from dlm.monitoring.long_waits import longest_wait
from tests.vsync.some_statuses import S, cluster


@pytest.fixture
def status():
    return cluster()


def wait_behind(status, limit_us=S, **holder):
    holder = {"node": 2, "pid": 7, "program": "web", "how": "holds", "fence": 81, "orphan": False, **holder}
    wait = {"space": "default", "name": "x", "waited_us": 50 * S, "by": [holder]}
    status["services"]["dlm"]["longest_blocked"] = wait
    return longest_wait(status, limit_us)


@pytest.mark.parametrize(("pid", "expected"), [(7, "process 7 (web) on b"), (0, "client web via b")])
def test_a_remote_holder_is_not_called_process_0(status, pid, expected):
    assert wait_behind(status, pid=pid).cause.endswith(f"held by {expected}")


@pytest.mark.parametrize(
    ("holder", "kills", "breaks"),
    [({}, True, True), ({"pid": 0}, False, True), ({"orphan": True}, False, True), ({"node": 0}, False, False)],
    ids=["local", "remote", "orphan", "parked"],
)
def test_a_break_is_advised_with_its_token_and_a_kill_only_for_a_verified_process(status, holder, kills, breaks):
    found = wait_behind(status, **holder)
    assert [step.command for step in found.steps if step.command] == ["dlm break x --fence 81"] * breaks
    assert ("kill" in found.remedy) == kills


@pytest.mark.parametrize("limit_us", [None, 60 * S])
def test_neither_a_break_nor_a_kill_is_advised_for_a_wait_that_may_be_a_standby(status, limit_us):
    found = wait_behind(status, limit_us)
    assert [step.command for step in found.steps] == ["dlm show x"]
    assert "kill" not in found.remedy


def test_neither_a_break_nor_a_kill_is_advised_without_a_quorum(status):
    status["view"]["primary"] = False
    assert [step.action for step in wait_behind(status).steps] == ["wait"]


def test_a_long_wait_is_a_warning_only_above_a_limit(status):
    status["services"]["dlm"]["longest_blocked"] = {"space": "web", "waited_us": 50 * S}
    assert [longest_wait(status, limit).level for limit in (None, 60 * S, 40 * S)] == [0, 0, 1]
