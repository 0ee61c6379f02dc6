"""The digest of the key store in the node list: how it changes, travels and is stored."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgpack
import pytest

from tests.vsync.key_stores import FULL, managed_list
from vsync.errors import RequestFailed
from vsync.quorum.node_changes import Change, Situation, changed
from vsync.ring.state_record import PendingView, StateRecord
from vsync.types.node_list import ADOPTING, NodeList
from vsync.types.views import RingId

MANAGED = managed_list(1, 1, 1)
NOT_KEEPING = MANAGED.settings.with_keep(0)  # a keep time has the newer format of the list too
BY_FILES = replace(MANAGED, key_store=b"", settings=NOT_KEEPING, files=NOT_KEEPING)
NEW, ALL = FULL.digest, (1, 2, 3)
ALONE = Change("key_store", 0)
CHANGES = [
    ALONE,
    Change("add", 4, "d", ("d:1",), 0),
    Change("replace", 3, votes=0),
    Change("set", 1, votes=2),
    Change("remove", 3),
]
each_change = pytest.mark.parametrize("change", CHANGES, ids=lambda change: change.kind)


def naming(change: Change, digest: bytes = NEW, stored_at: tuple[int, ...] = ALL) -> Change:
    return replace(change, key_store=digest, stored_at=stored_at)


@each_change
def test_the_digest_and_the_node_change_in_one_version(change: Change) -> None:
    without = changed(MANAGED, change, Situation((1, 2)))
    assert (without.key_store, without.version) == (MANAGED.key_store, MANAGED.version + 1)
    assert changed(MANAGED, naming(change), Situation((1, 2))) == replace(without, key_store=NEW)


@pytest.mark.parametrize(
    "change",
    [
        Change("remove", 3), Change("configure", 0, settings={"quorum.wait_for_all": True}),
        Change("add_link", 0, addresses=("a:1", "b:1", "c:1")),
    ],
)  # fmt: skip
def test_other_changes_keep_the_digest(change: Change) -> None:
    assert changed(MANAGED, change, Situation(ALL)).key_store == MANAGED.key_store


@each_change
def test_each_member_must_have_stored_it(change: Change) -> None:
    with pytest.raises(RequestFailed, match="has not stored") as refused:
        changed(MANAGED, naming(change, stored_at=(1, 3)), Situation((1, 2)))
    assert refused.value.code == "overtaken"


@each_change
def test_adoption_needs_all_nodes(change: Change) -> None:
    with pytest.raises(RequestFailed, match="adopted only while all nodes are members"):
        changed(BY_FILES, naming(change, ADOPTING), Situation((1, 2)))


def test_adoption_has_two_steps() -> None:
    adopting = changed(BY_FILES, naming(ALONE, ADOPTING), Situation(ALL))
    lists = BY_FILES, adopting, changed(adopting, naming(ALONE), Situation(ALL))
    assert [each.has_new_format for each in lists] == [False, True, True]
    assert [each.is_managed for each in lists] == [False, False, True]


def test_adoption_needs_agreed_settings() -> None:
    with pytest.raises(RequestFailed, match="have not agreed on their settings"):
        changed(replace(BY_FILES, settings=None, files=None), naming(ALONE, ADOPTING), Situation(ALL))


def test_the_rules_for_a_node_hold_beside_a_digest() -> None:
    with pytest.raises(RequestFailed, match="could have no node in common"):
        changed(MANAGED, naming(Change("set", 1, votes=3)), Situation(ALL))


@each_change
@pytest.mark.parametrize("digest", [NEW, ADOPTING], ids=["digest", "adopting"])
def test_a_change_survives_its_message(change: Change, digest: bytes) -> None:
    sent = naming(change, digest)
    assert Change.of(msgpack.unpackb(msgpack.packb(sent.row))) == sent


@pytest.mark.parametrize(
    "row",
    [
        [b"", [1], None], [NEW[1:], [1], None], [NEW.hex()[:16], [1], None], [NEW, None, None], [NEW, [True], None],
        [NEW, [1]], [NEW, [1], []], [NEW, [1], ["add"]], [NEW, [1], Change("remove_link", 0).row],
        [NEW, [1], ["configure", {"a": 1}]], [NEW, [1], naming(ALONE).row], [0, "", [], None],
    ],
)  # fmt: skip
def test_other_rows_are_no_change(row: list[Any]) -> None:
    assert Change.of(["key_store", *row]) is None


@pytest.mark.parametrize("base", [BY_FILES, BY_FILES.under_policy(manual=True), NodeList.of_file(MANAGED.peers)])
def test_a_node_list_survives_its_bytes(base: NodeList) -> None:
    lists = [replace(base, key_store=digest) for digest in (b"", ADOPTING, NEW, MANAGED.key_store)]
    assert [NodeList.unpack(each.packed) for each in lists] == lists
    assert len({each.digest for each in lists}) == len(lists)
    assert {repr(each) for each in lists} == {repr(base)}  # released recordings have digests of it
    assert b"key_store" not in base.packed


@pytest.mark.parametrize(
    "last", [{}, {"key_store": NEW, "more": 1}, *({"key_store": odd} for odd in (b"", b"x", "?", None, [0] * 16))]
)
def test_a_node_list_with_anything_else_in_that_place_is_refused(last: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="a node list"):
        NodeList.unpack(msgpack.packb([*msgpack.unpackb(BY_FILES.packed), last]))


@pytest.mark.parametrize(("stored", "pending"), [(b"", b""), (b"", ADOPTING), (ADOPTING, NEW), (NEW, b"")])
def test_a_record_has_the_key_stores_of_its_lists(stored: bytes, pending: bytes) -> None:
    view = PendingView(RingId(9, 1), 77, ((1, 1),), node_list=replace(MANAGED, key_store=pending))
    record = StateRecord(9, (view,), RingId(8, 1), 77, node_list=replace(MANAGED, key_store=stored))
    assert StateRecord.decode(record.encode()) == record
