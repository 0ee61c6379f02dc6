"""``dictionary.guarded``."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
from dlm.client.guard import Guard
from dlm.testing.clusters import MemoryCluster
from tests.mutation import fails_with, reverted
from tests.vsync.replicas.programs import blocked, member_of
from tests.waiting import until
from vsync.cli import run
from vsync.replicas import claims, writes
from vsync.replicas.own_calls import Outbox

MISSED = (AssertionError, pytest.fail.Exception)


@pytest.fixture(scope="module")
def cluster():
    with MemoryCluster(1) as running:
        yield running


@pytest.fixture
def locks(cluster):
    with cluster.connect() as client:
        yield client


@pytest.fixture
def shop(locks, request):
    with locks.dictionary(request.node.name[-100:]) as opened:
        yield opened


def contents(shop):
    """Return the entries and the number of claims. The write follows the releases, for which no block waits."""
    shop.commit({})
    return shop.copy(), len(shop._entries.claims)


def unaware(monkeypatch):
    """Each holder is paused between the look at its handle and its write."""
    monkeypatch.setattr(Guard, "_check_handle", lambda _: None)


HOLDERS = {
    "lock": lambda locks: locks.acquire("stock"),
    "permit": lambda locks: locks.semaphore("stock", 1).acquire(),
    "term": lambda locks: locks.election("stock").campaign(),
    "all": lambda locks: locks.acquire_all("other", "stock"),
}
WRITES = [
    lambda mine: mine.set("tea", 0), lambda mine: mine.delete("tea"), lambda mine: mine.update(tea=0, milk=0),
    lambda mine: mine.compare_and_set("tea", 9, 0), lambda mine: mine.commit({"tea": 0}, expect={"tea": 1}),
    lambda mine: mine.modify("tea", lambda _: 0), lambda mine: mine.clear(), lambda mine: mine.clear("t"),
]  # fmt: skip


@pytest.mark.parametrize("kind", HOLDERS)
def test_no_write_of_an_earlier_holder_follows_the_entry_of_its_successor(cluster, locks, shop, kind, monkeypatch):
    unaware(monkeypatch)
    old = HOLDERS[kind](locks)
    with shop.guarded(old) as late, cluster.connect() as rival:
        late["tea"] = 9
        old.release()
        with HOLDERS[kind](rival) as new, shop.guarded(new) as mine:
            for write in WRITES:
                with pytest.raises(dlm.LockLost) as refusal:
                    write(late)
                assert refusal.value.reason == "unclaimed"
            mine["tea"] = mine["tea"] - 1
            shop["milk"] = 1
        with pytest.raises(dlm.LockLost):
            late["tea"] = 0
    assert contents(shop) == ({"tea": 8, "milk": 1}, 0)


def test_a_lost_lock_raises_with_its_reason(cluster, locks, shop):
    with shop.guarded(held := locks.acquire("broken")) as mine:
        cluster.break_lock("broken")
        with pytest.raises(dlm.LockLost) as refusal:
            mine["tea"] = 1
    with pytest.raises(dlm.LockLost), shop.guarded(held):
        pass
    with pytest.raises(dlm.LockLost):
        held.release()
    assert (refusal.value.reason, shop.copy()) == ("broken", {})


@fails_with(reverted(Guard._enter, "self._held.check()", "pass"), raises=MISSED)
def test_a_holder_whose_claim_arrives_after_its_successors_block_does_not_enter(cluster, locks, shop, monkeypatch):
    unaware(monkeypatch)
    (old := locks.acquire("late")).release()
    with locks.lock("late") as new, shop.guarded(new):
        pass
    with pytest.raises(dlm.NotHeld), shop.guarded(old):
        pass


def test_blocks_on_one_handle_and_clear_leave_each_others_claims(locks, shop):
    with locks.lock("nested") as held, shop.guarded(held) as outer:
        with shop.guarded(held) as inner:
            inner.clear()
            inner["a"] = outer["b"] = 1
        shop.clear()
        assert outer.commit({"c": 1})
        with pytest.raises(dlm.NotHeld):
            inner["a"] = 2
    assert (shop.copy(), hasattr(outer, "submit")) == ({"c": 1}, False)


def test_a_valid_holder_enters_after_the_tokens_have_fallen(locks, shop):
    with locks.lock("fallen") as held:
        shop._replica.write(writes.claim(b"former", [claims.Claim("default", b"fallen", 2 * held.fence)]))
        with shop.guarded(held) as mine:
            mine["tea"] = 1
    assert contents(shop) == ({"tea": 1}, 0)


def test_an_evicted_block_fails_and_a_new_one_works(locks, shop, monkeypatch):
    monkeypatch.setattr(claims, "CLAIMS_KEPT", 1)
    with locks.all("one", "two") as held, shop.guarded(held["one"]) as evicted, shop.guarded(held["two"]):
        with pytest.raises(dlm.LockLost, match="no longer guards"):
            evicted["tea"] = 1
        with shop.guarded(held["one"]) as mine:
            assert mine.compare_and_set("tea", dlm.MISSING, 2)


@fails_with(reverted(Outbox._take, "call.generation != self._generation", "False"), raises=MISSED)
def test_an_import_does_not_revive_the_claim_of_an_earlier_holder(locks, shop, tmp_path, monkeypatch):
    unaware(monkeypatch)
    monkeypatch.chdir(tmp_path)
    with shop.guarded(old := locks.acquire("revived")) as late:
        assert run(["states", "export", shop._replica.name, "file"]) == 0
        old.release()
        with locks.lock("revived") as new, shop.guarded(new):
            assert run(["states", "import", "file", "--replace"]) == 0
            assert len(shop) == 0
            with pytest.raises(dlm.LockLost):
                late["tea"] = 1


def test_the_end_of_a_block_neither_waits_nor_raises_nor_counts_as_an_unconfirmed_write(cluster, shop):
    with cluster.connect() as locks:
        own = locks.dictionary(shop._replica.name)
        with locks.lock("end") as held:
            block = own.guarded(held).__enter__()
            with blocked(own):
                block.__exit__(None, None, None)
                member_of(own).link.group._ask_states = lambda *_: None
        own.close(timeout=0)
        assert own.handed_over is True


def test_a_guarded_write_never_looks_successful_without_its_result(locks, shop):
    with locks.lock("unknown") as held, shop.guarded(held) as mine, ThreadPoolExecutor() as pool:
        member, sent = member_of(shop), []
        member.link.group._ask_states = lambda *request: sent.append(request)
        result = pool.submit(mine.set, "tea", 1)
        until(lambda: sent, "the write")
        with blocked(shop):
            del member.link.group._ask_states
            member.outbox._writer.cancel()  # or closing would wait for the reply
            member.outbox.fail_sent(dlm.ResultLost)
        assert isinstance(result.exception(), dlm.ResultLost)


def test_only_an_exclusive_handle_guards(locks, shop):
    with pytest.raises(TypeError, match="takes the handle"):
        shop.guarded(locks.lock("wrong"))
    with locks.all(("read", "PR"), "write") as held:
        with pytest.raises(dlm.InvalidRequest, match="'read' has mode PR"), shop.guarded(held):
            pass
        with shop.guarded(held["write"]) as mine:
            held["write"].convert("PR")
            with pytest.raises(dlm.InvalidRequest):
                mine["tea"] = 1
        with pytest.raises(dlm.NotHeld):
            shop.guarded(held["write"])["tea"] = 1


def test_with_asyncio(cluster, monkeypatch):
    async def main():
        async with cluster.async_client() as locks, locks.dictionary("async") as shop:
            old = await locks.acquire("async")
            async with shop.guarded(old) as late:
                await late.set("tea", 10)
                await old.release()
                async with locks.lock("async") as new, shop.guarded(new) as mine:
                    with pytest.raises(dlm.LockLost):
                        await late.set("tea", 0)
                    await mine.set("tea", await mine["tea"] - 1)
            return await shop.copy()

    unaware(monkeypatch)
    assert asyncio.run(main()) == {"tea": 9}
