"""A lock recording of a release reaches the limits of the table, so it notices when one of them changes."""

from __future__ import annotations

import lzma
from pathlib import Path

import pytest

from dlm.table import constants
from dlm.table.copies.recording import Replay, read
from tests.released.cluster import COMPLETE, SECOND, later_releases


def replayed(release: Path) -> Replay:
    rows, torn = read(lzma.decompress((release / "limits.record.xz").read_bytes()), "limits")
    assert not torn
    replay = Replay(rows, "limits")
    replay.run()
    return replay


SMALL_BLOCKS = {"FIRST_BLOCK", "OPERATION_BLOCK"}  #: the second release did not have these constants
FIXED_BLOCKS = {"FENCE_BLOCK"}  #: later releases send the size of a block in the message that asks for it
CONSTANTS = [
    pytest.param(release, name, id=f"{release.name}-{name}")
    for release in COMPLETE[1:]
    for name in constants.__all__
    if name not in (SMALL_BLOCKS if release == SECOND else FIXED_BLOCKS)
]


@later_releases
def test_the_table_decides_at_its_limits_as_the_release_did(release: Path) -> None:
    replay = replayed(release)
    assert replay.problems == []
    assert replay.marks > 1
    assert replay.ended == "stopped"


@pytest.mark.long
@pytest.mark.parametrize("factor", [0.5, 2])
@pytest.mark.parametrize(("release", "name"), CONSTANTS, indirect=["release"])
def test_another_value_of_a_shared_constant_fails_the_replay(
    release: Path, monkeypatch: pytest.MonkeyPatch, name: str, factor: float
) -> None:
    if (name, factor) == ("MARK_EVERY", 0.5):
        factor = 0.75  # with half the distance, every recorded mark is taken too
    monkeypatch.setattr(constants, name, int(getattr(constants, name) * factor))
    assert replayed(release).problems
