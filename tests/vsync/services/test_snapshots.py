"""How a backup reads the rows of a store."""

import pytest

from tests.live.cores import Cores
from tests.mutation import fails_with, reverted
from vsync.ipc.framing import MAX_IPC_FRAME, encode
from vsync.service import Credentials
from vsync.services.snapshots import PAGE_ROWS, _Read
from vsync.wire.frames import FrameType


@pytest.mark.parametrize(("count", "size"), [(2 * PAGE_ROWS + 1, 1), (100, 65_536)])
def test_the_pages_fit_into_frames_and_have_the_rows_of_one_moment(count, size):
    cores = Cores(1)
    rows = cores[1].stores["facts"].rows
    rows.update({b"default\0%d" % number: bytes(size) for number in range(count)})
    before, pages = dict(rows), [cores.call(1, "node", "rows", store="facts")["rows"]]
    rows.clear()
    while pages[-1]:
        pages.append(cores.call(1, "node", "rows")["rows"])
    assert dict(row for page in pages for row in page) == before
    assert all(len(page) <= PAGE_ROWS and len(encode(page)) < MAX_IPC_FRAME for page in pages)
    assert cores.call(1, "node", "rows")["code"] == "invalid"


def test_only_operators_read_rows():
    cores = Cores(1)
    cores[1].open_session(2, Credentials(2, 54321, 54321), cores.now)
    assert cores.call(1, "node", "rows", 2, store="facts")["code"] == "denied"


@pytest.mark.parametrize("store", ["other", "states", 5, []])
def test_an_unknown_store_is_refused(store):
    assert Cores(1).call(1, "node", "rows", store=store)["code"] == "invalid"


def test_a_node_without_a_quorum_has_no_current_copy():
    cores = Cores(3)
    cores.is_lost = lambda source, target, frame: (source == 1) != (target == 1)
    cores.run(5_000_000)
    assert cores.call(1, "node", "rows", store="facts")["code"] == "busy"
    assert cores.call(2, "node", "rows", store="facts")["rows"]
    assert cores.call(1, "node", "snapshot", store="facts")["obstacle"]
    assert cores.call(1, "node", "snapshot", store="facts", own=True)["stamp"]
    assert cores.call(1, "node", "rows")["rows"]


def is_released(cores, node, store):
    """Poll for a time that is too short for a view change."""
    reply = cores.call(node, "node", "snapshot", store=store)
    for _ in range(3):
        cores.run(1000)
        reply = cores.call(node, "node", "snapshot") if reply["obstacle"] else reply
    return not reply["obstacle"]


@fails_with(reverted(_Read.advance, "view not in self._answered_in", "False"))
@pytest.mark.parametrize("store", ["facts", "states"])
def test_a_node_that_does_not_know_of_its_partition_releases_no_snapshot(store):
    cores = Cores(3)
    assert is_released(cores, 1, store)
    cores.is_lost = lambda source, target, frame: (source == 1) != (target == 1)
    assert not is_released(cores, 1, store)
    assert cores[1].view.primary


@fails_with(reverted(_Read.advance, "store.confirmed < self._position", "False"))
def test_a_snapshot_waits_until_its_last_fact_is_confirmed():
    cores = Cores(3)
    cores.is_lost = lambda source, target, frame: frame[3] == FrameType.REPORT
    cores.post(1, "dlm", "space_set", space="default", lock_delay_ms=7)
    cores.run(50_000)
    assert not is_released(cores, 1, "facts")
    cores.is_lost = lambda source, target, frame: False
    assert is_released(cores, 1, "facts")
    assert dict(cores.call(1, "node", "rows")["rows"]) == cores[1].stores["facts"].rows


@pytest.mark.parametrize(
    ("verb", "args"), [("snapshot", {}), ("snapshot", {"store": []}), ("block", {"key": b"x"})]
)
def test_wrong_arguments_are_refused(verb, args):
    assert Cores(1).call(1, "node", verb, **args)["code"] == "invalid"
