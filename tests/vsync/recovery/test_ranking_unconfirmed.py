"""A disk that was cut off has unconfirmed entries where a backup has confirmed ones."""

from contextlib import closing

import pytest

from tests.lab.locks.swarm.budgets import shrunk
from tests.lab.ring.disks.plan import TIMING
from tests.lab.ring.simulator.options import LinkOptions, Options
from tests.lab.ring.states.episodes import Episodes
from tests.lab.ring.states.plan import Plan
from tests.lab.ring.states.world import World
from tests.mutation import fails_with, reverted
from vsync.services.states.extents import Extent


def recover(writers_kept, later_writes):
    """Node 3 has three unconfirmed writes. The others continue, are backed up, and lose their copies."""
    options = Options(1, 3, timing=TIMING, links=LinkOptions(100, 200))
    budgets = {"vsync.services.states.catalog.WRITERS_KEPT": writers_kept}
    with shrunk(budgets), closing(World(Plan(options))) as world:
        operator = Episodes(world)
        operator.mend()
        first, second, survivor = world.cluster.nodes.values()
        operator.isolate([survivor], is_ahead=True)
        for _ in range(later_writes):
            operator.probe(first)
        operator.finish(world.backups.back_up(first))
        for program in list(world.programs):
            program.kill()
        operator.kill([first, second])
        first.lose_copies()
        second.lose_copies()
        world.guarantee.copy_lost()
        operator.heal()
        operator.start([first, second])
        world.wait(3)
        operator.finish(call := world.backups.recover(first, list(world.backups.files)))
        assert call.outcome == "ok"
        return world.met


@fails_with(reverted(Extent.includes, "other.last <= self.confirmed", "other.last <= self.last"))
@pytest.mark.parametrize("later_writes", [1, 3], ids=["fewer entries", "as many"])
def test_the_backup_is_installed(later_writes):
    assert recover(256, later_writes)["choice judged: install"] == 1


@fails_with(reverted(Extent.includes, "is_known = False", "pass"))
def test_the_operator_chooses_if_the_disk_has_forgotten_the_writer():
    assert recover(1, 1)["choice left to the operator"] == 1
