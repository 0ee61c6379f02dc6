"""Many callers that wait for an absent daemon leave it the CPU time to start."""

import asyncio
import math
import selectors

import pytest

import dlm
from dlm.client.session.connection import Connection


class VirtualTime(selectors.DefaultSelector):
    now = 0.0

    def select(self, timeout=None):
        self.now += timeout
        return super().select(0)

    def run(self, main):
        with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(self)) as runner:
            runner.get_loop().time = lambda: self.now
            runner.run(main)


@pytest.mark.parametrize(("callers", "least", "most"), [(1, 19, 21), (100, 100, 500)])
def test_the_attempts_per_second_are_limited(tmp_path, monkeypatch, callers, least, most):
    locks, clock = dlm.AsyncClient(tmp_path / "absent", patience=math.inf), VirtualTime()
    attempts, open_session = [], Connection.open

    def counted(connection, deadline):
        attempts.append(clock.now)
        return open_session(connection, deadline)

    async def main():
        done, _ = await asyncio.wait([asyncio.create_task(locks.acquire("x")) for _ in range(callers)], timeout=2)
        assert not done

    monkeypatch.setattr(Connection, "open", counted)
    clock.run(main())
    assert least <= sum(moment > 1 for moment in attempts) <= most


def test_the_first_success_wakes_all_callers(tmp_path, channel):
    locks = dlm.AsyncClient(tmp_path / "absent", patience=math.inf)

    async def returned():
        return channel

    async def main():
        calls = [asyncio.create_task(locks.open()) for _ in range(100)]
        await asyncio.sleep(1)
        locks._connection.new_channel = returned
        await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
        assert await asyncio.wait_for(asyncio.gather(*calls), 0.1) == [locks] * 100

    VirtualTime().run(main())


def logged(caplog):
    return [(record.levelname, record.getMessage()) for record in caplog.records if record.name == "dlm"]


@pytest.mark.parametrize("timeout", [None, 0])
@pytest.mark.long(except_every=2)
def test_tasks_that_wait_for_a_local_daemon_log_why_once(tmp_path, caplog, timeout):
    locks, clock = dlm.AsyncClient(tmp_path / "absent", patience=math.inf), VirtualTime()
    locks._connection.clock_us = lambda: int(clock.now * 1e6)

    async def main():
        calls = [asyncio.create_task(locks.acquire("x", timeout=timeout)) for _ in range(2)]
        await asyncio.sleep(1)
        assert not logged(caplog)  # the daemon may be starting
        assert not (await asyncio.wait(calls, timeout=65))[0]

    clock.run(main())
    ((level, message),) = logged(caplog)
    assert level == "WARNING"
    assert str(tmp_path / "absent") in message


def test_a_try_logs_why_it_waits_and_obeys_its_patience(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("vsync.flows.dialer.QUIET_US", 0)
    with pytest.raises(dlm.NotConnected):
        dlm.Client(tmp_path / "absent").try_lock("x")
    assert not logged(caplog)  # it has not waited, and the exception says why
    with pytest.raises(dlm.NotConnected) as failed:
        dlm.Client(tmp_path / "absent", patience=0.5).try_lock("x")
    assert logged(caplog) == [("WARNING", f"still trying to connect: {failed.value}")]


def test_a_planned_restart_gets_a_warning_only_when_it_is_overdue(tmp_path, caplog):
    locks, clock = dlm.AsyncClient(tmp_path / "absent", patience=math.inf), VirtualTime()
    locks._connection.clock_us = lambda: int(clock.now * 1e6)
    locks._connection.expects_daemon = lambda url=None: clock.now < 4
    caplog.set_level("INFO", "dlm")

    async def main():
        await asyncio.wait([asyncio.create_task(locks.open())], timeout=6)

    clock.run(main())
    assert [level for level, _ in logged(caplog)] == ["INFO", "WARNING"]
