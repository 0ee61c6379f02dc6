"""A timeout names the recipe that the program has called, and none of its internal locks."""

import pytest

import dlm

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
