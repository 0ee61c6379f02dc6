"""How a backup reads the rows of a store."""

import pytest

from tests.live.cores import Cores
from vsync.ipc.framing import MAX_IPC_FRAME, encode
from vsync.service import Credentials
from vsync.services.status import PAGE_ROWS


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
