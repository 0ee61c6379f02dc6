"""Services that use tooz, while their daemon or they themselves restart."""

import contextlib
import signal
import subprocess
import sys

import pytest

from tests.waiting import until

tooz = pytest.importorskip("tooz.coordination", reason="tooz is not installed: pip install -e '.[tooz-tests]'")
pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timeout(240)]

SERVICE = """
import os, signal, sys
from tooz import coordination
me = coordination.get_coordinator(sys.argv[1], b"service")
me.start()
me.join_group_create(b"g")
os.kill(os.getpid(), signal.SIGKILL)
"""


def started(site, url, member):
    coordinator = tooz.get_coordinator(url, member)
    coordinator.start(start_heart=True)
    site.stack.callback(coordinator.stop)
    return coordinator


def test_a_lock_outlives_a_restart(site):
    mine, other = (started(site, f"vsync://{site.cluster[n].socket}", n.encode()).get_lock(b"x") for n in "ac")
    assert mine.acquire()
    assert site.cluster.leave("a") == 0
    assert not other.acquire(blocking=False)
    site.heal()
    assert mine.is_still_owner()
    assert mine.release()
    assert other.acquire()


def test_a_remote_service_that_restarts_at_once_is_a_member_again(site):
    again = started(site, site.url("b"), b"service")
    assert subprocess.run([sys.executable, "-c", SERVICE, site.url("a")], check=False).returncode == -signal.SIGKILL
    again.join_group(b"g").get()
    assert again.get_members(b"g").get() == {b"service"}


def test_a_suspended_lock_is_never_released_as_forgotten(site, monkeypatch):
    """The driver has a callback for each lock, so it sees suspensions that the service does not."""
    monkeypatch.setattr("dlm.client.session.core.states.FORGOTTEN_AFTER_US", 0)
    service = started(site, f"vsync://{site.cluster['a'].socket}", b"service")
    lock, control = service.get_lock(b"unnoticed"), service._backend.client.acquire("control")
    assert lock.acquire()
    (held,) = service._backend.held
    for name in "abc":
        site.cluster.stop(name)
    until(lambda: held._is_doubted and control.suspended)
    for name in "abc":
        site.cluster.cont(name)
    until(lambda: control._lost_reason == "forgotten")
    assert lock.is_still_owner()


@pytest.mark.parametrize("has_stopped", [False, True])
def test_a_block_that_has_stopped_at_a_suspension_raises(site, has_stopped):
    def work():
        with lock:
            (held,) = service._backend.held
            for name in "abc":
                site.cluster.stop(name)
            until(lambda: held._is_doubted and not (has_stopped and lock.is_still_owner()))
            for name in "abc":
                site.cluster.cont(name)
            until(lambda: held._loss_now() is None)

    service = started(site, f"vsync://{site.cluster['a'].socket}", b"service")
    lock = service.get_lock(b"stops")
    with pytest.raises(sys.modules["tooz"].ToozError) if has_stopped else contextlib.nullcontext():
        work()
