"""Checks of the lock tables and replicas that releases have saved."""

from contextlib import closing, contextmanager

import pytest

import dlm
import vsync
from tests.released.cluster import LIMIT_S
from tests.waiting import until

ENTRIES = {"text": "größe", b"\x00\xff": b"\xfe", 7: [1, 2.5, None, True, {"k": "v"}], "last": "q"}


@contextmanager
def continued(url, records):
    """Yield a client, after checking that the saved table has continued with these records of periodic jobs."""
    with vsync.connect(url) as client:
        origin = until(lambda: client.status()["services"]["dlm"]["table_origin"], "a lock table")
    assert origin["code"] == "saved", origin
    with closing(dlm.connect(url)) as locks:
        locks.acquire("sample/new", timeout=LIMIT_S).release(wait=True)
        for name, record in records.items():
            info = locks.show(name, fresh=True)
            assert (info.value, [each.pinned for each in info.holders]) == (record.encode(), [True])
        yield locks


def check_kept(locks, stored):
    for name, holders in stored.items():
        found = locks.show(name, fresh=True).holders
        assert sorted((each.program, each.mode.name, each.fence) for each in found if each.kept) == holders
        assert locks.try_lock(name) is None


def check_snapshots(hosts):
    """No file is imported by itself. A resume takes the newest one, also if the member with the older one asks."""
    snapshots = hosts.folder / "snapshots"
    with (
        vsync.connect(hosts.url("p")) as p,
        vsync.connect(hosts.url("q")) as q,
        vsync.ReplicatedDict(p, "sample/dict", snapshot=snapshots / "dict-p") as older,
        vsync.ReplicatedDict(q, "sample/dict", snapshot=snapshots / "dict-q") as newest,
    ):
        for each in (older, newest):
            with pytest.raises(vsync.StateLost):
                each.copy(timeout=LIMIT_S)
        older.resume(timeout=LIMIT_S)
        assert older.copy(timeout=LIMIT_S) == ENTRIES
        until(lambda: newest.current, "the resumed state at the other member")
        assert newest.copy(timeout=LIMIT_S) == ENTRIES
