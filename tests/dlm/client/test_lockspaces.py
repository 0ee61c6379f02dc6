"""Lockspaces through the client: over a node in this process, and over a scripted channel."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

import dlm
import vsync
from tests.dlm.client.embedded import single_node
from vsync.flows.flow import run


@pytest.fixture(scope="module")
def running() -> Iterator[vsync.Node]:
    with single_node() as node:
        yield node


@pytest.fixture
def node(running: vsync.Node) -> Iterator[vsync.Node]:
    """Without lockspaces but the default one."""
    yield running
    with dlm.Client(running) as locks:
        for space in locks.spaces():
            if space.name != "default":
                locks.release_space(space.name, force=2)


def test_a_transaction_covers_all_spaces_of_the_session(node: vsync.Node) -> None:
    with dlm.Client(node) as locks:
        web = locks.space("web")
        with web.transaction() as tx:
            assert web._latest_session.identity(None)[0] == locks._latest_session.identity(None)[0] == tx.xid


@pytest.mark.parametrize(
    ("code", "error"),
    [
        ("no_space", dlm.NoSuchSpace),
        ("closing", dlm.SpaceBusy),
        ("space_busy", dlm.SpaceBusy),
        ("space_exists", dlm.SpaceExists),
        ("permission", dlm.PermissionDenied),
        ("too_many", dlm.InvalidRequest),
        ("no_quorum", dlm.NoQuorum),
        ("lost", dlm.NotConnected),
    ],
)
def test_every_refusal_is_a_typed_error(
    channel: Any, locks: dlm.Client, refused: Any, code: str, error: type[Exception]
) -> None:
    channel.script["space_release"] = lambda args: refused(code, "so it is", {"space": "web"})
    with pytest.raises(error, match="so it is") as caught:
        locks.release_space("web")
    assert getattr(caught.value, "space", "web") == "web"


def test_a_session_whose_space_cannot_be_opened_is_closed(channel: Any, refused: Any) -> None:
    channel.script["space_create"] = lambda args: refused("permission", "no permission")
    with pytest.raises(PermissionError):
        dlm.Client._over(channel, space="web")
    assert channel.closed


def test_the_default_space_needs_no_opening(channel: Any, locks: dlm.Client) -> None:
    locks.acquire("x").release()
    assert channel.verbs() == ["lock", "unlock"]


def test_the_node_counts_the_time_out(node: vsync.Node) -> None:
    """And withdraws the request by itself, also if the client stands still."""
    with dlm.Client(node) as one, dlm.Client(node) as two, one.acquire("x"):
        request = {"h": 900, "name": b"x", "mode": 5, "timeout_us": 50_000, "owner": 1}
        with pytest.raises(dlm.LockTimeout):
            run(two._latest_session.call("lock", request))
        info = one.show("x")
        assert info is not None
        assert info.waiters == ()
