"""The lease page: whole pairs only, (0, 0) when in doubt, and no deadline by a clock that is not the client's."""

from __future__ import annotations

import os
import stat
import struct
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from vsync.ipc import lease_page
from vsync.ipc.lease_page import LeasePage, LeasePageError, LeasePageReader


def put(page: LeasePage, place: int, word: int) -> None:
    """Write one word of the page."""
    os.pwrite(page._fd, struct.pack("=Q", word), 8 * place)


def test_what_is_written_is_read(tmp_path: Path) -> None:
    page = LeasePage(tmp_path / "p")
    reader = LeasePageReader(tmp_path / "p")
    assert reader.read() == (0, 0)
    page.write(3, 1 << 62)
    assert reader.read() == (3, 1 << 62)
    page.close()
    assert reader.read() == (0, 0)
    assert not (tmp_path / "p").exists()
    reader.close()


def test_a_writer_stopped_in_the_middle_means_nothing_is_valid(tmp_path: Path) -> None:
    page = LeasePage(tmp_path / "p")
    page.write(3, 99)
    reader = LeasePageReader(tmp_path / "p")
    put(page, lease_page._VERSION, 5)  # the check word still belongs to the previous write
    assert reader.read() == (0, 0)
    page.close()
    reader.close()


def test_a_writer_that_waits_for_a_cpu_in_the_middle_suspends_no_lock(tmp_path, monkeypatch):
    page = LeasePage(tmp_path / "p")
    page.write(3, 99)
    reader = LeasePageReader(tmp_path / "p")
    put(page, lease_page._VERSION, 5)
    monkeypatch.setattr(lease_page, "time", SimpleNamespace(sleep=lambda _: page.write(3, 100)))  # it gets the CPU
    assert reader.read() == (3, 100)
    page.close()
    reader.close()


def test_a_reader_waits_only_once_for_a_writer_that_is_stopped(tmp_path, monkeypatch):
    page, pauses = LeasePage(tmp_path / "p"), []
    reader = LeasePageReader(tmp_path / "p")
    put(page, lease_page._VERSION, 3)
    monkeypatch.setattr(lease_page, "time", SimpleNamespace(sleep=pauses.append))
    assert (reader.read(), len(pauses)) == ((0, 0), lease_page._PAUSES)
    assert (reader.read(), len(pauses)) == ((0, 0), lease_page._PAUSES)
    page.close()
    reader.close()


def test_a_mixed_pair_is_not_believed(tmp_path: Path) -> None:
    page = LeasePage(tmp_path / "p")
    page.write(3, 99)
    reader = LeasePageReader(tmp_path / "p")
    put(page, lease_page._DEADLINE, 100)  # of the next write, whose other words are not there yet
    assert reader.read() == (0, 0)
    page.close()
    reader.close()


def test_pairs_stay_together_under_a_busy_writer(tmp_path: Path) -> None:
    page = LeasePage(tmp_path / "p")
    reader = LeasePageReader(tmp_path / "p")
    stop = threading.Event()

    def write() -> None:
        n = 0
        while not stop.is_set():
            n += 1
            page.write(n, n * 7)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for _ in range(20_000):
            generation, deadline = reader.read()
            assert deadline == generation * 7
    finally:
        stop.set()
        writer.join()
    page.close()
    reader.close()


def test_only_the_daemons_user_may_change_it(tmp_path):
    before = os.umask(0o077)
    try:
        page = LeasePage(tmp_path / "p")
    finally:
        os.umask(before)
    found = (tmp_path / "p").stat()
    assert (found.st_uid, stat.S_IMODE(found.st_mode)) == (os.geteuid(), 0o444)
    page.close()


def test_a_page_that_somebody_made_shorter_is_written_again(tmp_path):
    """The kernel kills a process that touches mapped memory behind the end of a file (SIGBUS)."""
    page = LeasePage(tmp_path / "p")
    reader = LeasePageReader(tmp_path / "p")
    (tmp_path / "p").chmod(0o600)  # the page is read-only, which only root may ignore
    os.truncate(tmp_path / "p", 0)
    page.write(3, 99)
    assert reader.read() == (3, 99)
    page.close()


@pytest.mark.parametrize(
    ("content", "says"), [(b"short", "too short"), (b"\0" * 8192, "bad magic"), (None, "cannot be read")]
)
def test_what_is_not_a_page_is_refused(tmp_path: Path, content: bytes | None, says: str) -> None:
    if content is not None:
        (tmp_path / "p").write_bytes(content)
    with pytest.raises(LeasePageError, match=says):
        LeasePageReader(tmp_path / "p")


def test_a_path_with_a_nul_byte_is_refused():
    with pytest.raises(LeasePageError):
        LeasePageReader("page\0")


# ---------------------------------------------------------------- clients with another clock

NOW = 1_000_000_000  #: by the daemon's clock
LEASE = 2_000_000
HOUR = 3_600_000_000


class Clock:
    """What a process reads: ``us`` is that of the daemon, ``ahead`` is added for the client."""

    def __init__(self):
        self.us, self.ahead = NOW, 0

    def __call__(self):
        return self.us + self.ahead


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(lease_page, "boot_us", clock)
    return clock


def opened(clock, path, ahead, took=100):
    """The page, and its reader in a process whose clock is so much ahead; the greeting ``took`` µs each way."""
    greeted = clock.us + ahead
    clock.us += took
    page = LeasePage(path / "p")
    clock.us += took
    clock.ahead = ahead
    return page, LeasePageReader(path / "p", greeted)


@pytest.mark.parametrize("ahead", [0, HOUR, -HOUR // 10, 5_000, -5_000])
def test_a_deadline_is_moved_to_the_clients_clock(clock, tmp_path, ahead):
    page, reader = opened(clock, tmp_path, ahead)
    clock.ahead = 0
    page.write(1, clock.us + LEASE)
    clock.ahead = ahead
    generation, deadline = reader.read()
    assert generation == 1
    assert LEASE - 200 <= deadline - clock() <= LEASE


@pytest.mark.parametrize("ids", [(1, 2), (0, 0)], ids=["another clock", "unknown clocks"])
def test_a_slow_welcome_does_not_hide_a_clock_that_is_behind(clock, tmp_path, monkeypatch, ids):
    """The page seems to be made between greeting and welcome, as with the same clock."""
    monkeypatch.setattr(lease_page, "clock_id", iter(ids).__next__)
    monkeypatch.setattr(lease_page, "host_clock_id", lambda: 0)
    page, reader = opened(clock, tmp_path, -170_000, took=200_000)
    clock.ahead = 0
    page.write(1, clock.us + LEASE)
    clock.us, clock.ahead = clock.us + LEASE, -170_000
    assert reader.read()[1] <= clock()


def test_a_slow_greeting_shortens_no_lease_by_the_same_clock(clock, tmp_path):
    page, reader = opened(clock, tmp_path, 0, took=2 * LEASE)
    page.write(1, clock.us + LEASE)
    assert reader.read() == (1, clock.us + LEASE)


@pytest.mark.parametrize(
    ("daemon", "client", "is_same"),
    [((1, 1), (2, 1), True), ((2, 1), (3, 1), True), ((1, 0), (2, 1), True), ((2, 0), (2, 1), True),
     ((2, 0), (1, 1), False), ((2, 1), (3, 0), False), ((2, 0), (3, 0), False)],
    ids=["client in a container", "two containers", "0.6.0 on the host", "0.6.0 in the same container",
         "daemon with offsets", "client with offsets", "both with offsets"],
)  # fmt: skip
def test_which_ids_prove_the_same_clock(clock, tmp_path, monkeypatch, daemon, client, is_same):
    for name, ids in zip(("clock_id", "host_clock_id"), zip(daemon, client, strict=True), strict=True):
        monkeypatch.setattr(lease_page, name, iter(ids).__next__)
    _, reader = opened(clock, tmp_path, 0, took=200_000)
    assert (reader.shift, reader.uncertainty) == ((0, 0) if is_same else (-200_000, 400_000))


def test_a_lock_ends_when_no_lease_was_published(clock, tmp_path):
    for ahead in (HOUR, -HOUR // 10):
        page, reader = opened(clock, tmp_path, ahead)
        assert reader.read()[1] < clock()
        clock.ahead = 0
        page.write(1, 0)
        clock.ahead = ahead
        assert reader.read()[1] < clock()
        page.close()


def test_a_clock_that_falls_behind_while_it_is_used_is_noticed(clock, tmp_path):
    page, reader = opened(clock, tmp_path, 0)
    page.write(1, clock.us + LEASE)
    assert reader.read() == (1, clock.us + LEASE)
    page.write(1, clock.us + LEASE)
    clock.ahead = -1_000
    with pytest.raises(LeasePageError, match="does not match"):
        reader.read()
