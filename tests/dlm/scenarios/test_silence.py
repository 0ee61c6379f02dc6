"""Locks on a network that stands still for seconds and then delivers everything."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dlm.testing.mutants import CALM, MUTANTS
from dlm.testing.workload import lock_plugins
from vsync.testing import draw, run
from vsync.testing.simulator.options import SECOND
from vsync.testing.tools.shrink import parse

pytestmark = pytest.mark.long


@pytest.mark.rotating(5)
@pytest.mark.parametrize("seed", range(1, 16))
def test_seeds(seed):
    nodes = 3 if seed % 4 else 5
    result = run(draw(seed, nodes, silence=10 * SECOND), lock_plugins(seed))
    assert result.violation is None, f"again: python -m dlm.testing --seed {seed} --nodes {nodes} --silence 10"


@pytest.mark.parametrize(
    "name", ["a lease in a minority's ring", "nobody waits for leases of those who have vanished"]
)
def test_silences_alone_catch_a_wrong_lease(name):
    (mutant,) = (each for each in MUTANTS if each.name == name)
    options = replace(CALM, fault_interval=10**15, chaos=3 * SECOND, silence=SECOND // 2)

    def fails(seed, **changes):
        return run(replace(options, seed=seed, **changes), mutant.plugins(seed)).violation is not None

    with mutant.alive():
        seed = next(filter(fails, range(1, 41)))
        assert not fails(seed, silence=0)
    assert not fails(seed)


def test_the_operator_writes_the_files_after_replacing_the_last_disk():
    """A false alarm: all three machines were replaced, and their files differed. So no view was primary."""
    options = parse(
        "seed=398,nodes=3,chaos=2800000,timing=0.2,timing.linger=9000,links.delay_high=1600,links.delay_low=800,"
        "links.duplicate=0.1,links.loss=0.1,fault_interval=30000,leave=1,herd=2,slow=1,evidence=1.0,"
        "fast_restart=0.0,start_spread=40000,send_interval=186666,safe=0.5,accelerated=4,quorum.auto_tie_breaker=1,"
        "quorum.policy=last_man_standing,votes=1+1+1,nodes_interval=100000,settings_interval=60000,silence=2000000"
    )
    assert run(options, lock_plugins(398)).violation is None


def test_the_operator_makes_the_files_alike_if_the_first_settings_did_not_last():
    """After an upgrade only node 2 installed the view with the first settings, and its ``[quorum]`` was edited. The
    others went on without settings. So the files counted again, and no view was primary while they differed.
    """
    options = parse(
        "seed=768,nodes=5,chaos=7000000,timing=0.5,timing.linger=22500,links.cut_in_flight=1,links.delay_high=1000,"
        "links.loss=0.005,fault_interval=1000000,crash=1,partition=2,one_way=4,pause=4,nested=8,mtu=4,evidence=0.5,"
        "fast_restart=0.0,start_spread=100000,send_interval=466666,accelerated=4,votes=1+1+1+1+1,upgrade=400000,"
        "settings_interval=150000,silence=5000000"
    )
    assert run(options, lock_plugins(768)).violation is None
