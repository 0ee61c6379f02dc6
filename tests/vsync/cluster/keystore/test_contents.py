"""The bytes of a key store, and its digest."""

from __future__ import annotations

from dataclasses import fields, replace

import msgpack
import pytest

from tests.vsync.key_stores import FULL, KEY, OTHER_KEY, PEM, PLAIN, STORED, WITH_AUTOPILOT
from vsync.cluster.keystore.autopilot import Autopilot
from vsync.cluster.keystore.contents import KeyStore
from vsync.transport.cluster_key import Keys
from vsync.types.node_list import DIGEST_BYTES

UNREADABLE = "^the key store is not in a format that this release can read$"


@pytest.mark.parametrize("store", [PLAIN, FULL, replace(FULL, keys=Keys(OTHER_KEY, previous_key=KEY))])
def test_round_trip(store: KeyStore) -> None:
    again = KeyStore.unpack(store.packed)
    assert (again, again.digest, again.changes_key) == (store, store.digest, store is not PLAIN)


def test_each_field_changes_the_digest() -> None:
    other = replace(PLAIN, cluster=b"another", node_pem="another", autopilot=Autopilot(KEY, 3))
    digests = {replace(FULL, **{each.name: getattr(other, each.name)}).digest for each in fields(KeyStore)}
    assert len(digests - {FULL.digest}) == len(fields(KeyStore))
    assert {len(each) for each in digests} == {DIGEST_BYTES}


def test_only_autopilot_makes_it_version_2() -> None:
    assert PLAIN.packed == msgpack.packb([1, 1, b"this cluster", [KEY._secret, None, None], PEM, [], [], []])
    row = msgpack.unpackb(WITH_AUTOPILOT.packed)
    assert row == [
        2,
        *msgpack.unpackb(PLAIN.packed)[1:],
        [OTHER_KEY._secret, 3, 5000, ["12345678"], [[4, 2]], [[[2, 1], 9, False]]],
    ]
    assert KeyStore.unpack(WITH_AUTOPILOT.packed) == WITH_AUTOPILOT
    parts = [WITH_AUTOPILOT.packed[:end] for end in range(len(WITH_AUTOPILOT.packed))]
    for damaged in (*parts, *map(msgpack.packb, ([1, *row[1:]], [3, *row[1:]], row[:-1]))):
        with pytest.raises(ValueError, match=UNREADABLE):
            KeyStore.unpack(damaged)


def test_only_a_limit_on_the_voters_makes_it_version_3() -> None:
    store = replace(WITH_AUTOPILOT, autopilot=replace(WITH_AUTOPILOT.autopilot, voters=3, manual=(5,)))
    _, *rest, autopilot = msgpack.unpackb(WITH_AUTOPILOT.packed)
    assert msgpack.unpackb(store.packed) == [3, *rest, [*autopilot, 3, [5]]]
    assert KeyStore.unpack(store.packed) == store


def test_a_part_of_it_is_refused_without_a_quote() -> None:
    for damaged in (*(FULL.packed[:end] for end in range(len(FULL.packed))), FULL.packed + b"\0"):
        with pytest.raises(ValueError, match=UNREADABLE):
            KeyStore.unpack(damaged)


@pytest.mark.parametrize(
    ("place", "value"),
    [
        (0, 2), (1, -1), (2, "text"), (3, [None, KEY._secret, None]), (3, [b"short", None, None]), (4, b"bytes"),
        (3, [KEY._secret, b"", None]), (5, [["web"]]), (6, [[b"", 1 << 40, 0, 1, False, b"", 0, 0]]), (7, [[1, 2]]),
    ],
)  # fmt: skip
def test_a_wrong_field_is_refused(place: int, value: object) -> None:
    row = msgpack.unpackb(FULL.packed)
    row[place] = value
    with pytest.raises(ValueError, match=UNREADABLE):
        KeyStore.unpack(msgpack.packb(row))


def test_repr_shows_no_secret() -> None:
    assert FULL.packed  # it is cached in the object
    shown = f"{FULL!r} {FULL} {STORED!r} {WITH_AUTOPILOT!r}"
    for key in KEY, OTHER_KEY:
        for form in key._secret.decode()[:10], key._secret.hex(), key.text().strip():
            assert form not in shown
    assert PEM not in shown
