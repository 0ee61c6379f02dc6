"""Input for the type checkers; it is never run. They must reject exactly the lines that are marked as wrong."""

import asyncio
from datetime import timedelta
from typing import assert_type

import dlm
import vsync
from dlm.testing.clusters.cluster import Cluster


def lost(held: dlm.Held, reason: str) -> None: ...
async def async_lost(held: dlm.AsyncHeld, reason: str) -> None: ...


def correct(locks: dlm.Client, configured_mode: str, flag: bool) -> None:
    assert_type(dlm.__version__, str)
    assert_type(dlm.Client(url="/x", patience=timedelta(seconds=1)), dlm.Client)
    assert_type(locks.lock("a", configured_mode, 1, no_quorum="fail", on_lost=lost), dlm.Lock)
    assert_type(locks.lock("a", "PR", 1, reentrant=True), dlm.ReentrantLock)
    assert_type(locks.acquire("a", on_lost=lost, on_blocking=lambda held, _: held.release()), dlm.Held)
    assert_type(locks.try_lock("a", keep=True), dlm.Held | None)
    assert_type(locks.try_all("a", ("b", "PR"), keep=True), dlm.HeldAll | None)
    with locks.lock("a", reentrant=flag) as held, locks.shared("b", keep=5):
        assert_type(held.fence, int)
    assert_type(dlm.LockTimeout().holders, tuple[dlm.Holder, ...])

    @locks.synchronized("v/{volume}")
    def attach(volume: int) -> None: ...

    @locks.synchronized("v/{volume}", held_as="held")
    def detach(volume: int, held: dlm.Held) -> int:
        return held.fence

    assert_type(detach(7), int)
    attach(7)
    attach("7")  # wrong


def threads(locks: dlm.Client, held: dlm.Held, space: dlm.Lockspace, cluster: Cluster) -> None:
    dlm.connect(dropped="relase")  # wrong
    locks.lock("a", blocking_timeout=1)  # wrong
    locks.lock("a", reentrant=True, blocking_timeout=1)  # wrong
    locks.lock("a", no_quorum="fial")  # wrong
    locks.lock("a", on_lost=lambda held: 1)  # wrong
    locks.lock("a", on_lost=lambda: 1)
    locks.lock("a", 10)  # wrong
    locks.lock(42)  # wrong
    locks.acquire("a", no_quorum="fial")  # wrong
    locks.acquire("a", on_lost=async_lost)  # wrong
    locks.acquire("a", on_blocking=lost)  # wrong
    locks.try_lock("a", on_lost=async_lost)  # wrong
    locks.acquire_all("a", on_lost=lost)  # wrong
    locks.on_state(lambda state: 1)  # wrong
    held.convert("PR", timeout="1")  # wrong
    space.lock_wait(dlm.Mode.EX, "a", timeout=1)
    space.lock_wait(dlm.Mode.EX, "a", timeout="1")  # wrong
    cluster.connect("a", keep=True)
    cluster.connect("a", dropped="relase")  # wrong
    cluster.connect("a", kep=True)  # wrong
    cluster.async_client("a", kep=True)  # wrong
    vsync.connect(nme="x")  # wrong


async def embedded(node: vsync.Node) -> None:
    async with node as started, vsync.AsyncReplicatedDict(started, "shop") as shared:
        assert_type(started, vsync.Node)
        assert_type(shared.handed_over, bool | None)
    assert_type(vsync.delete_state(node, "shop", timeout=1), bool)
    vsync.delete_state("shop")  # wrong


async def tasks(locks: dlm.AsyncClient) -> None:
    assert_type(await asyncio.create_task(locks.acquire("a", on_lost=async_lost)), dlm.AsyncHeld)
    assert_type(await locks.try_lock("a", keep=True), dlm.AsyncHeld | None)
    async with locks.shared("a", keep=True, cancel_on_lost=True) as held:
        assert_type(held, dlm.AsyncHeld)
    locks.lock("a", no_quorum="fial")  # wrong
    locks.lock("a", on_lost=lambda held: 1)  # wrong
    locks.lock("a", on_lost=lambda: 1)
    await locks.acquire("a", on_lost=lost)  # wrong

    @locks.synchronized("v/{volume}", held_as="held")
    async def detach(volume: int, held: dlm.AsyncHeld) -> int:
        return held.fence

    assert_type(await detach(7), int)
    locks.acquire("a")  # wrong
    with locks.lock("a"):  # wrong
        pass
