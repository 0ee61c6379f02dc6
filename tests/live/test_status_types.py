"""What real daemons reply has the keys and types of ``vsync.types.status`` and ``dlm.types.status``."""

from __future__ import annotations

import collections.abc
import types
from typing import Any, Literal, NotRequired, Union, get_args, get_origin, get_type_hints, is_typeddict

import pytest

import dlm
import vsync
from dlm.types import status as locks
from tests.waiting import until
from vsync.types.status import node

pytestmark = [pytest.mark.live, pytest.mark.long]

#: Their docstrings say that they have more keys.
OPEN = {
    node.Services,
    node.LockSummary,
    node.Counters,
    node.NoFacts,
    node.ManualMembership,
    locks.LongestWait,
    locks.SpaceRow,
}


def faults(value, kind, where="") -> list[str]:
    """Where ``value`` is not of the type ``kind``."""
    origin, parts = get_origin(kind), get_args(kind)
    if is_typeddict(kind) and isinstance(value, dict):
        hints = get_type_hints(kind, include_extras=True)
        optional = {key for key, hint in hints.items() if get_origin(hint) is NotRequired} | kind.__optional_keys__
        found = [f"{where}.{key} is missing" for key in hints.keys() - value.keys() - optional]
        found += [f"{where}.{key} has no type" for key in value.keys() - hints.keys() if kind not in OPEN]
        for key, hint in get_type_hints(kind).items():
            found += faults(value[key], hint, f"{where}.{key}") if key in value else []
        return found
    if origin in (Union, types.UnionType):
        return min((faults(value, part, where) for part in parts), key=len)
    if origin in (list, collections.abc.Sequence) and isinstance(value, list | tuple):
        return [fault for each in value for fault in faults(each, parts[0], f"{where}[]")]
    if origin is dict and isinstance(value, dict):
        return [fault for each in value.values() for fault in faults(each, parts[1], f"{where}[]")]
    fits = kind is Any or (value in parts if origin is Literal else type(value) is kind)
    return [] if fits or (kind is float and type(value) is int) else [f"{where} is {value!r}"]


@pytest.mark.timing
def test_status_and_rows(cluster):
    cluster.kill("c")
    with (
        dlm.connect(cluster["a"].url) as holder,
        vsync.connect(cluster["b"].url) as client,
        holder.lock("x", timeout=60),
    ):
        ask = client.channel.call
        client.channel.start("dlm", "lock", {"h": 1, "name": b"x", "mode": 5})
        until(lambda: client.status()["services"]["dlm"]["longest_wait"], "a request that waits")
        status = client.status()
        assert status["absent"]
        assert not faults(status, node.Status)
        assert not faults(status["services"]["dlm"], locks.LockStatus)
        assert not faults(ask("dlm", "waits", {}), locks.Waits)
        assert not faults(ask("dlm", "show", {"name": b"x"}), locks.NameRow)
        assert not faults(ask("dlm", "why", {"name": b"x"})["waits"][0], locks.Explained)
        assert not faults(ask("dlm", "space_ls", {})[0], locks.SpaceRow)


def test_the_check_finds_faults():
    assert faults({"since_us": "5", "more": 1}, node.Draining) == [
        ".by is missing", ".more has no type", ".since_us is '5'",
    ]  # fmt: skip
