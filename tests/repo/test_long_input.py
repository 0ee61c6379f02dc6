"""Input that is too long or ambiguous is refused with a documented exception, and never cut or guessed."""

import asyncio

import pytest

import dlm
import vsync
from tests.vsync.running import alone
from vsync.cli import run
from vsync.transport.in_memory import MemoryHub


@pytest.fixture
def node(tmp_path):
    with vsync.Node(config=alone(), transport=MemoryHub().transport(1), socket=tmp_path / "s") as node:
        node.url = str(tmp_path / "s")
        yield node


def test_a_lock_name_that_fits_into_no_request_is_invalid(node):
    name = "x" * 3_000_000

    async def with_asyncio():
        async with dlm.AsyncClient(node.url) as locks:
            await locks.acquire(name, timeout=30)

    with dlm.Client(node.url) as locks:
        for _ in range(20):  # a session soon gets its replies on a second socket
            locks.acquire("short", timeout=30).release()
        for call in (locks.acquire, locks.try_lock, locks.show, lambda _: asyncio.run(with_asyncio())):
            with pytest.raises(dlm.InvalidRequest):
                call(name)
        locks.acquire("short", timeout=30).release()


HUGE = "x" * 3_000_000
LOCK_CALLS = {
    "acquire": lambda locks, name: locks.acquire(name, timeout=30),
    "all": lambda locks, name: locks.acquire_all("short", name, timeout=30),
    "job": lambda locks, name: locks.once_per(name, 60, id),
}
OTHER_CALLS = {
    "show": lambda locks, name: locks.show(name),
    "history": lambda locks, name: locks.history(name),
    "why": lambda locks, name: locks.why(name),
    "break": lambda locks, name: locks.break_lock(name),
    "space": lambda locks, name: locks.space(name),
    "counter": lambda locks, name: locks.counter(name),
    "mode": lambda locks, name: locks.acquire("short", name),
}
both_clients = pytest.mark.parametrize("kind", [dlm.Client, dlm.AsyncClient])


def refusal_of(kind, url, call, name):
    async def main():
        locks = kind(url)
        try:
            await result if asyncio.iscoroutine(result := call(locks, name)) else None
        finally:
            await closing if (closing := locks.close()) else None

    with pytest.raises((dlm.InvalidRequest, ValueError)) as caught:
        asyncio.run(main())
    return caught.value


@both_clients
@pytest.mark.parametrize("call", LOCK_CALLS)
def test_a_long_lock_name_is_refused_before_the_call_needs_a_daemon(tmp_path, kind, call):
    error = refusal_of(kind, str(tmp_path / "nothing"), LOCK_CALLS[call], HUGE)
    assert (error.rule, len(str(error)) < 300) == ("E2", True)


@both_clients
def test_an_error_quotes_only_the_start_of_a_long_lock_name(node, kind):
    for name in (HUGE, HUGE[:5000]):  # only the second one fits into a request
        for what, call in (LOCK_CALLS | OTHER_CALLS).items():
            assert len(str(refusal_of(kind, node.url, call, name))) < 300, what


def test_an_error_quotes_only_the_start_of_a_long_group_name(node):
    with vsync.connect(node.url) as client:
        for name in (HUGE, HUGE[:5000]):
            for call in (client.join, lambda name: vsync.ReplicatedDict(client, name)):
                with pytest.raises(vsync.RequestFailed) as caught:
                    call(name)
                assert len(str(caught.value)) < 300


@both_clients
def test_too_many_names_are_refused_before_the_rest_is_read(kind):
    with pytest.raises(dlm.InvalidRequest):
        kind().all(*map(str, range(129)), None)  # converting the last one would raise TypeError


def test_the_name_of_a_client_is_not_cut(node, monkeypatch):
    for target in node, node.url:
        with vsync.connect(target, "n" * 64) as client, client.join("g") as group:
            assert group.receive(30).joined[0].name == "n" * 64
        with pytest.raises(vsync.ConfigError):
            vsync.connect(target, "n" * 65)
        with pytest.raises(vsync.ConfigError):
            asyncio.run(vsync.AsyncClient(target, "n" * 65).open())
        with pytest.raises(dlm.ConfigError):
            dlm.Client(target, name="n" * 65).acquire("x", timeout=30)
    monkeypatch.setattr("sys.argv", ["n" * 100])  # nobody has chosen this name for a client
    vsync.connect(node).close()


def test_a_time_with_a_thousands_separator_is_refused(tmp_path, capsys):
    assert run(["config", "set", "timing.keep_ms=20.000", "--url", str(tmp_path / "s")]) == 2
    assert "20000" in capsys.readouterr().err
