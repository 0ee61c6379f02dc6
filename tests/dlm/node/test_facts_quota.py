"""One quota in bytes covers all facts of a user."""

from __future__ import annotations

from itertools import count

import msgpack
import pytest

from dlm.node import facts
from dlm.protocol.arguments import MAX_NAME, MAX_SPACE_NAME, SMALL_VALUE
from dlm.protocol.modes import NL
from dlm.table.facts import LEAST_BYTES, charge
from dlm.table.grants.pins import Purpose
from dlm.table.messages import key_of
from tests.dlm.disks import COUNTER, DiskStage
from tests.dlm.raw_sessions import Raw

USER, OTHER = 1000, 1001
GROUP = b"tooz/group/g"
_handles = count(1)


@pytest.fixture
def stage(monkeypatch):
    monkeypatch.setattr(facts, "QUOTA", 3 * LEAST_BYTES)
    return DiskStage()


def pin(client, h, on=True):
    while (reply := client.call("pin", h=h, on=on)) == {"pinned": not on}:
        pass
    return reply


def store(client, name, value=b"v"):
    """Pin a name and write its value. Return the code of the refusal, if there is one."""
    client.lock(h := next(_handles), name)
    if (reply := pin(client, h)) != {"pinned": True}:
        client.call("unlock", h=h)
        return reply
    return client.call("unlock", h=h, valblk=True, value=value) or None


def charged(stage):
    (found,) = {locker.table.facts.charged.get(USER, 0) for locker in stage.locks.lockers.values()}
    return found


def test_all_kinds_of_facts_share_the_quota_and_a_deletion_makes_room(stage):
    first, second = Raw(stage, 1, USER), Raw(stage, 2, USER)
    assert first.call("count", name=COUNTER, amount=1) == {"value": b"1"}
    assert store(first, b"job") is None
    assert first.call("space_create", space="s")["uid"] == USER
    assert second.call("count", name=b"more/counter", amount=1) == {"retry": "lock"}
    assert [store(second, name) for name in (b"more/counter", b"more", GROUP)] == ["too_many"] * 3
    assert second.call("space_create", space="t") == "too_many"
    assert second.call("space_create", space="s")["uid"] == USER
    assert [store(Raw(stage, 2, uid), b"%d" % uid) for uid in (OTHER, 0)] == [None, None]
    assert first.call("space_release", space="s") == {}
    assert store(second, b"more") is None


def test_the_release_of_a_lockspace_frees_the_charges_of_its_facts(stage):
    client = Raw(stage, 1, USER)
    client.call("space_create", space="s")
    for space in "s", "default":
        assert client.call("count", space=space, name=COUNTER, amount=1) == {"value": b"1"}
    assert charged(stage) == 3 * LEAST_BYTES
    assert client.call("space_release", space="s", force=2) == {}
    assert charged(stage) == LEAST_BYTES


def test_the_refusal_names_the_cause_and_the_remedy(stage):
    client = Raw(stage, 1, USER)
    assert [store(client, b"a", bytes(1000)), store(client, b"b"), store(client, b"c")] == [None, None, "too_many"]
    (text,) = (frame[2]["message"] for frame in client.frames if frame[1] is False)
    assert text == (
        "user 1000 may store at most 1536 bytes of job records, counters, tooz groups and lockspaces, has 1527, "
        "and needs 512 more (each counts as at least 512): delete unused ones with dlm reset-once, "
        "dlm delete-counter or dlm space release"
    )


def test_a_value_grows_only_within_the_quota_of_its_creator(stage):
    owner, other = Raw(stage, 1, USER), Raw(stage, 2, OTHER)
    assert [store(owner, GROUP), store(owner, b"job", bytes(700))] == [None, None]
    assert [store(each, GROUP, bytes(1000)) for each in (owner, other)] == ["too_many"] * 2
    assert store(other, GROUP, bytes(700)) is None
    assert store(Raw(stage, 3), GROUP, bytes(1000)) is None
    assert charged(stage) > facts.QUOTA


def test_the_facts_of_an_operator_have_no_limit_whoever_writes(stage):
    operator = Raw(stage, 1)
    assert [store(operator, name, bytes(1000)) for name in (b"a", b"b")] + [store(operator, GROUP)] == [None] * 3
    assert store(Raw(stage, 2, USER), GROUP, bytes(1000)) is None


def test_a_value_that_is_written_before_the_pin_counts(stage):
    client = Raw(stage, 1, USER)
    assert store(client, b"a", bytes(900)) is None
    client.lock(h := next(_handles), b"b")
    client.call("convert", h=h, mode=NL, valblk=True, value=bytes(900))
    assert pin(client, h) == "too_many"


def test_additions_in_flight_do_not_create_more_counters_than_fit(stage):
    clients = [Raw(stage, node, USER) for node in (1, 2, 3) * 2]
    sent = [each.send("count", name=b"%d/counter" % at, amount=1) for at, each in enumerate(clients)]
    assert [each.result(rid) for each, rid in zip(clients, sent, strict=True)].count({"value": b"1"}) == 3


def test_stored_facts_beyond_the_quota_open_and_stay_usable(stage, monkeypatch):
    client = Raw(stage, 1, USER)
    assert [store(client, COUNTER, b"9"), store(client, b"job", bytes(900))] == [None, None]
    before = charged(stage)
    monkeypatch.setattr(facts, "QUOTA", 1)
    stage.power_cut(1, 2, 3)
    client = Raw(stage, 2, USER)
    assert store(client, b"job", b"x" * 900) is None
    assert charged(stage) == before
    assert client.call("count", name=COUNTER, amount=1) == {"value": b"10"}
    assert [store(client, b"job", bytes(size)) for size in (901, 1, SMALL_VALUE)] == ["too_many", None, None]
    client.lock(h := next(_handles), b"job")
    assert pin(client, h, on=False) == {"pinned": False}


def test_all_that_the_last_release_allowed_of_the_library_fits():
    """That is 100,000 counters and tooz groups each, 1,000 jobs and 100 lockspaces, with the longest names."""
    key, row = key_of("s" * MAX_SPACE_NAME, bytes(MAX_NAME)), (Purpose.GROUP.account(USER), bytes(SMALL_VALUE))
    assert charge(key, msgpack.packb(row)) == LEAST_BYTES
    assert facts.QUOTA // LEAST_BYTES >= 201_100


class Unlisted(dict):
    def __iter__(self):
        raise AssertionError("all rows were read")


def test_the_release_of_a_lockspace_without_pins_reads_no_rows(stage):
    client, table = Raw(stage, 1, USER), stage.locks.lockers[1].table
    client.call("space_create", space="s")
    client.lock(next(_handles), b"plain", space="s")
    table.facts.rows = stage.locks.lockers[1].store.rows = Unlisted(table.facts.rows)
    assert client.call("space_release", space="s", force=2) == {}
