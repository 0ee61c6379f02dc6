"""The network stands still, for all nodes or for one, and then delivers everything in a burst."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.lab.ring.simulator.network import Network
from tests.lab.ring.simulator.options import SECOND, LinkOptions, Options, draw
from tests.lab.ring.simulator.plugin import no_plugins
from tests.lab.ring.simulator.run import run
from tests.lab.ring.tools.command import main
from tests.lab.ring.tools.shrink import parse, spell
from tests.vsync.scenarios.broken_paths import WITHOUT_ROLL_CALL, both, broken, named, pauses, primary
from vsync.testing.observations import Noted
from vsync.testing.virtual_node import Scheduler


def blamed(cluster):
    """The pairs of nodes that ``path_broken`` names from now on."""
    pairs = set()
    cluster.trace.subscribe(
        Noted, lambda e: e.name == "path_broken" and pairs.add(tuple(sorted(e.fields["nodes"])))
    )
    return pairs


def silence(cluster, seconds, *nodes):
    cluster.stand_still(*nodes)
    cluster.advance(seconds)
    cluster.go_on()


def test_links_that_stand_still_lose_nothing_and_keep_the_order():
    scheduler, arrived = Scheduler(), []
    network = Network(scheduler, LinkOptions(), 1, lambda source, target, frame: arrived.append(frame))
    network.send(1, 2, b"under way")
    network.stand_still([(1, 2), (1, 3)])
    network.send(1, 2, b"later")
    network.send(1, 3, b"other link")
    network.send(2, 1, b"open")
    network.heal()
    while scheduler.step(10 * SECOND):
        pass
    assert arrived == [b"open"]
    network.go_on([(1, 2)])
    assert arrived[1:] == [b"under way", b"later"]
    network.go_on()
    assert arrived[3:] == [b"other link"]


def test_a_seed_has_silences_only_if_they_are_asked_for():
    for seed in range(20):
        plain, silent = draw(seed, 3), draw(seed, 3, silence=10 * SECOND)
        assert silent.chaos > silent.silence == 10 * silent.timing.token
        assert replace(silent, silence=0, chaos=plain.chaos, fault_interval=plain.fault_interval) == plain
        assert parse(spell(silent)) == silent


def test_no_silence_reaches_into_the_calm_phase():
    for seed in range(3):
        options = Options(seed, 3, silence=1_000 * SECOND, fault_interval=10**15, send_interval=SECOND)
        result = run(options)
        assert result.faults
        assert result.violation is None


@pytest.mark.long
@pytest.mark.parametrize("which", [["--seed", "9"], ["--seeds", "9..9", "--verbose"]], ids=str)
def test_the_command_line(which, capsys):
    assert main([*which, "--nodes", "3", "--silence", "4"], "tests.sim ring", no_plugins) == 0
    assert run(draw(9, 3, silence=4 * SECOND)).trace.hash in capsys.readouterr().out


def test_a_silence_below_the_token_timeout_costs_no_view():
    cluster = broken(3)
    view = cluster[1].view
    silence(cluster, 0.7)
    assert pauses(cluster, 2) == 0
    assert cluster[1].view is view


@pytest.mark.long
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("silent", [(), (1,), (3,)], ids=str)
def test_the_ring_forms_after_the_burst_and_no_path_is_blamed(nodes, silent):
    for seed, seconds in enumerate((1.05, 1.2, 1.5, 3, 10)):
        cluster = broken(nodes, seed=seed)
        pairs = blamed(cluster)
        silence(cluster, seconds, *silent)
        cluster.settle(within=2 if seconds < 1.5 else 0.5)  # a burst during Gather may leave a node out at first
        assert pauses(cluster, 2) == 0
        assert len(primary(cluster)) == nodes
        assert not pairs


@pytest.mark.long
@pytest.mark.parametrize(("nodes", "silent"), [(3, ()), (3, (2,)), (3, (3,)), (5, (2,))], ids=str)
def test_a_silence_during_a_survey_blames_no_working_path(nodes, silent):
    """A row from the silence lacked a node. It came in the burst, before the former row was old."""
    policy = WITHOUT_ROLL_CALL if nodes > 3 else "majority"  # a roll call would fail node 2
    cluster = broken(nodes, *both(1, nodes), policy=policy)
    pairs = blamed(cluster)
    for step in range(30):
        cluster.advance(1.53)
        assert all(named(node) == sorted(both(1, nodes)) for node in cluster)
        silence(cluster, 0.6 + step / 150, *silent)
    assert pairs <= {(1, nodes)}


@pytest.mark.long
@pytest.mark.parametrize("silent", [(), (2,)], ids=str)
@pytest.mark.parametrize("seconds", [0.7, 1.2, 10])
def test_old_rows_in_the_burst_keep_no_node_out(silent, seconds):
    cluster = broken(3, *both(1, 3))
    silence(cluster, seconds, *silent)
    cluster.heal()
    cluster.settle(within=1)
    assert not any(named(node) for node in cluster)
