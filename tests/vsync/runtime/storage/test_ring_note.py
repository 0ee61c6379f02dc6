"""Ring numbers of nodes without a state directory, which fencing tokens contain."""

from __future__ import annotations

import os
from dataclasses import replace

import pytest

import vsync
from tests.timers import timers
from tests.vsync.running import cluster, wait_for_members
from vsync.runtime.storage.ring_note import RingNote
from vsync.transport.in_memory import MemoryHub
from vsync.types.views import ClusterConfig

CLOCK = 1000
CONFIG = ClusterConfig("noted", 1, cluster().peers[:1])


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    """The clock stands still."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr("vsync.runtime.storage.ring_note.first_ring_seq", lambda: CLOCK)
    return tmp_path / f"vsync-rings-{os.geteuid()}"


def test_ring_numbers_rise_over_restarts_that_are_faster_than_the_clock():
    config, numbers = replace(CONFIG, timing=timers(keep=0)), []
    for _ in range(4):
        with vsync.Node(config=config, transport=MemoryHub().transport(1), services=()) as node:
            wait_for_members(node, 1)
            numbers.append(node.status()["view"]["seq"])
    assert numbers == sorted(set(numbers))
    assert numbers[0] > CLOCK


def test_a_note_goes_when_the_clock_has_passed_it(folder, monkeypatch):
    note = RingNote(CONFIG)
    note.write(CLOCK + 1)
    note.write(CLOCK + 2)
    assert len(list(folder.iterdir())) == 1
    monkeypatch.setattr("vsync.runtime.storage.ring_note.first_ring_seq", lambda: CLOCK + 5)
    assert RingNote(CONFIG).start_seq() == CLOCK + 5
    assert not list(folder.iterdir())


def test_only_the_clock_counts_if_others_can_write_the_notes(folder):
    RingNote(CONFIG).write(CLOCK + 9)
    folder.chmod(0o777)
    note = RingNote(CONFIG)
    assert note.start_seq() == CLOCK
    note.write(CLOCK + 1)
    assert len(list(folder.iterdir())) == 1
