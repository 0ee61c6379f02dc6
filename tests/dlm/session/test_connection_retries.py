"""Many callers that wait for an absent daemon leave it the CPU time to start."""

import asyncio
import selectors

import pytest

import dlm
from dlm.session.connection import Connection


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
    locks, clock = dlm.AsyncClient(tmp_path / "absent", patience=None), VirtualTime()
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
    locks = dlm.AsyncClient(tmp_path / "absent", patience=None)

    async def returned():
        return channel

    async def main():
        calls = [asyncio.create_task(locks.open()) for _ in range(100)]
        await asyncio.sleep(1)
        locks.connection.new_channel = returned
        await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
        assert await asyncio.wait_for(asyncio.gather(*calls), 0.1) == [locks] * 100

    VirtualTime().run(main())
