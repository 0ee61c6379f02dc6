"""``shared()`` and ``exclusive()`` are ``lock()`` with a mode."""

import asyncio
import inspect

import pytest

import dlm


@pytest.mark.parametrize("kind", [dlm.Client, dlm.AsyncClient])
@pytest.mark.parametrize(("method", "mode"), [("shared", dlm.Mode.PR), ("exclusive", dlm.Mode.EX)])
def test_they_pass_on_every_option_of_lock(monkeypatch, kind, method, mode):
    signature = inspect.signature(kind.lock)
    options = {name: object() for name in signature.parameters if name not in ("self", "mode")}
    monkeypatch.setattr(kind, "lock", lambda *args, **kwargs: signature.bind(*args, **kwargs).arguments)
    locks = kind()
    assert getattr(locks, method)(**options) == {"self": locks, "mode": mode, **options}


def test_a_writer_can_take_the_read_lock_as_the_deadlock_advises(dlm_cluster):
    async def main():
        locks = dlm_cluster.async_client()
        async with locks.exclusive("x", reentrant=True), locks.shared("x", reentrant=True) as held:
            assert held.valid

    locks = dlm_cluster.connect()
    with locks.exclusive("x", reentrant=True), locks.shared("x", reentrant=True) as held:
        assert held.valid
    asyncio.run(main())
