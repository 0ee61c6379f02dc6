"""``locks.dictionary``."""

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
import vsync
from dlm.testing.clusters import MemoryCluster
from tests.dlm.client.embedded import single_node
from tests.waiting import until


@pytest.fixture(scope="module")
def cluster():
    with MemoryCluster(1) as running:
        yield running


def test_one_client_opens_a_dictionary_several_times(cluster):
    locks, changes = cluster.connect(), []
    with locks.dictionary("shop", on_change=lambda *change: changes.append(change)) as one:
        with locks.dictionary("shop") as two:
            assert two.compare_and_set("tea", dlm.MISSING, 250)
        assert one["tea"] == 250
    assert changes == [("tea", dlm.MISSING, 250)]
    assert isinstance(one, dlm.ReplicatedDict)
    with pytest.raises(dlm.NotMember):
        one["tea"] = 1


def test_it_uses_the_daemon_of_the_clients_session(cluster, monkeypatch, tmp_path):
    locks = dlm.connect()
    monkeypatch.setenv("VSYNC_URL", str(tmp_path / "never/set/up"))
    with locks.dictionary("same") as shop:
        assert shop.copy() == {}


def test_both_clients_open_it_through_an_embedded_node():
    async def read():
        async with dlm.AsyncClient(node).dictionary("shop") as shop:
            return await shop.get("tea")

    with single_node() as node:
        with dlm.Client(node).dictionary("shop") as shop:
            shop["tea"] = 1
        assert asyncio.run(read()) == 1


def test_closing_the_client_closes_its_dictionaries(cluster):
    locks = cluster.connect()
    shop = locks.dictionary("closed")
    locks.close()
    for call in shop.copy, lambda: locks.dictionary("closed"):
        with pytest.raises(dlm.NotConnected):
            call()


def test_closing_an_async_client_closes_its_dictionaries(cluster):
    async def main():
        locks = cluster.async_client()
        shop = await locks.dictionary("closed").open()
        await locks.close()
        with pytest.raises(dlm.NotConnected):
            await shop.copy()

    asyncio.run(main())


def test_a_dictionary_outlives_its_dropped_client_but_not_its_own_last_reference(cluster):
    locks = dlm.connect(cluster.url())
    session, shop = locks._connection.session, locks.dictionary("dropped")
    del locks
    until(lambda: gc.collect() >= 0 and session.closed)
    shop["tea"] = 1
    driver = shop._replica._driver
    del shop
    until(lambda: gc.collect() >= 0 and driver.ended.settled)
    until(lambda: driver.calls.group._channel.end_reason)


def submit_in_a_thread(name):
    shop = dlm.Client().dictionary(name)
    futures = [shop.submit(key, bytes(1000)) for key in range(500)]
    driver = shop._replica._driver
    del shop
    until(driver.ended.done)
    return futures


def submit_in_a_task(name):
    async def main():
        shop = await dlm.AsyncClient().dictionary(name).open()
        return [shop.submit(key, bytes(1000)) for key in range(500)]

    return asyncio.run(main())


@pytest.mark.parametrize("submit", [submit_in_a_thread, submit_in_a_task])
def test_a_dropped_dictionary_finishes_its_submitted_writes(cluster, submit):
    assert [future.exception() for future in submit(submit.__name__)] == [None] * 500
    with cluster.connect().dictionary(submit.__name__) as shop:
        assert len(shop) == 500


def test_a_dropped_dictionary_reports_a_submitted_write_that_fails(caplog):
    with single_node() as node:
        shop = dlm.Client(node).dictionary("full")
        driver, shop._replica._calls.member.outbox.act = shop._replica._driver, bool
        shop.submit("tea", 1)
        del shop
        until(lambda: driver.calls.member.closing or driver.ended.settled)
        outbox = driver.calls.member.outbox
        outbox.fail(outbox.calls(), lambda: dlm.RequestFailed("quota"))
        driver.calls.inbox._wake()
        until(driver.ended.done)
    assert "submitted write that has failed" in caplog.text


def test_a_write_of_unknown_fate_raises_the_exception_of_dlm(cluster):
    with cluster.connect().dictionary("fate") as shop:
        outbox = shop._replica._calls.member.outbox
        outbox.act = lambda: outbox.fail(outbox.calls(), lambda: vsync.NotConnected("it may have been applied"))
        with pytest.raises(dlm.NotConnected, match="may have been applied"):
            shop["tea"] = 1


def write_in_a_thread(url, **options):
    with dlm.Client(url, **options).dictionary("late") as shop:
        shop["tea"] = 1
        return shop["tea"]


def write_in_a_task(url, **options):
    async def main():
        async with dlm.AsyncClient(url, **options).dictionary("late") as shop:
            await shop.set("tea", 1)
            return await shop.get("tea")

    return asyncio.run(main())


@pytest.mark.parametrize("write", [write_in_a_thread, write_in_a_task])
def test_it_waits_for_its_daemon_like_a_lock(cluster, write, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("vsync.flows.dialer.QUIET_US", 0)
    with ThreadPoolExecutor(1) as pool:
        written = pool.submit(write, tmp_path / "socket")
        try:
            until(lambda: "still trying" in caplog.text or written.done())
        finally:
            (tmp_path / "socket").symlink_to(cluster.url().removeprefix("unix://"))
        assert written.result() == 1


@pytest.mark.parametrize("write", [write_in_a_thread, write_in_a_task])
@pytest.mark.parametrize(("path", "options"), [("socket", {"patience": 0}), ("never/set/up", {})])
def test_it_fails_where_a_lock_would(write, path, options, tmp_path):
    with pytest.raises(dlm.NotConnected):
        write(tmp_path / path, **options)
