"""Where the ring numbers of a starting node begin. They are the upper half of every fencing token."""

import pytest

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import quiet
from tests.vsync.ring.harness import NOTHING
from vsync.ring import Engine
from vsync.ring.state_record import StateRecord
from vsync.wire.frames import MAX_RING_SEQ


def first_ring_number(stored, clock):
    with SimCluster(options=quiet(1, 1)) as cluster:
        config = cluster[1].config
    return Engine(config, 1, lambda *_: b"", lambda _: NOTHING, stored, clock).ring_seq


@pytest.mark.parametrize("clock", [5_000, MAX_RING_SEQ - 1], ids=["after a restored disk", "wrong clock"])
def test_a_stored_ring_number_takes_precedence_over_the_clock(clock):
    """So tokens fall after a restored disk, as docs/fencing.md warns, but a wrong clock uses up no numbers."""
    assert first_ring_number(StateRecord(1_000).encode(), clock) == 1_001


def test_a_node_whose_restored_directory_was_deleted_begins_with_the_clock():
    assert first_ring_number(None, 5_000) == 5_000
