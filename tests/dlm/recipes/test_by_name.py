"""Timeouts and breaks use the name of the recipe, and none of its internal locks."""

import pytest

import dlm
from tests.dlm.keeping import FOREVER, KEEP_S, KeepStage

CALLS = {
    "semaphore": lambda locks, name, timeout: locks.semaphore(name, 1).acquire(timeout),
    "election": lambda locks, name, timeout: locks.election(name).campaign(timeout),
    "counter": lambda locks, name, timeout: locks.counter(name).add(1, timeout),
}


def timeout_of(call, kind, name):
    with pytest.raises(dlm.LockTimeout) as caught:
        call()
    late = caught.value
    assert (late.name, f"{kind} {name!r}" in str(late), f"{name}/" in str(late)) == (name.encode(), True, False)
    return late


@pytest.mark.parametrize("kind", CALLS)
def test_a_timeout_behind_a_holder(three, name, kind):
    locks = three.client("a")
    with locks.lock(f"{name}/counter") if kind == "counter" else CALLS[kind](locks, name, None) as held:
        late = timeout_of(lambda: CALLS[kind](three.client("b"), name, 0.1), kind, name)
        assert [one.fence for one in late.holders] == [held.fence]


def test_a_timeout_of_a_deletion(three, name):
    with three.client("a").lock(f"{name}/counter"):
        timeout_of(lambda: three.client("b").counter(name).delete(0.05), "counter", name)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["semaphore", "election"])
def test_a_timeout_without_a_reply(locks, channel, kind):
    channel.welcome["version"] = dlm.__version__
    channel.script["lock"] = lambda args: channel.PENDING
    timeout_of(lambda: CALLS[kind](locks, "vendor", 0.01), kind, "vendor")


def test_the_break_of_a_semaphore_waits_for_its_paused_holders_together():
    stage = KeepStage()
    holder, operator = stage.program(1), stage.program(2)
    semaphore = holder.client.semaphore("s", 3, keep=True)
    permits = [stage.call(holder, semaphore.acquire) for _ in range(3)]
    holder.stop(FOREVER)
    began = stage.cluster.now
    call = stage.begin(operator, lambda: operator.client.break_lock("s"))
    stage.cluster.advance(2 * KEEP_S)
    assert call.ended()
    assert call.ended_at > began + KEEP_S
    assert [one.fence for one in call.result] == [permit.fence for permit in permits]
