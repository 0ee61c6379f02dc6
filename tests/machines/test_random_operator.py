"""A few seeds of the random operator, and faults that its judge has to notice."""

import random

import pytest

from tests.effort import effort
from tests.machines.programs import two_holders
from tests.machines.random_operator.sequence import play
from tests.machines.random_operator.site import Site
from tests.machines.rig import MARKS, Rig, eventually

pytestmark = [pytest.mark.long, *MARKS]


@pytest.mark.timing
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("seed", range(effort(2, 12)))
def test_operations_and_mishaps_keep_locks_safe_and_the_advice_repairs_them(seed):
    with Rig(forks=True) as rig:
        rig.note(f"again: python -m tests.machines.random_operator --seeds {seed}")
        play(rig, seed, [])


def test_the_judge_notices_two_holders_after_an_override_while_other_nodes_run():
    with Rig(forks=True) as rig:
        site = Site(rig, random.Random(0), "zmq", size=3)
        alone = site.nodes[0]
        rig.partition([alone])
        assert eventually(lambda: alone.members() == [alone.name], 60)
        site.judge.check_safety()
        alone.must("vsync bootstrap --override --yes")
        assert eventually(lambda: two_holders(rig.programs), 90)
        with pytest.raises(AssertionError, match="two valid holders"):
            site.judge.check_safety()


def test_the_judge_notices_a_needless_loss_and_a_token_that_does_not_rise():
    with Rig(forks=True) as rig:
        site = Site(rig, random.Random(0), "udp", size=1)
        (machine,), local = site.nodes, rig.programs[0]
        machine.must("dlm break on-1")
        assert eventually(local.losses, 60)
        with pytest.raises(AssertionError, match="needless loss on m1"):
            site.next_round()
        first, *_, last = (span for span in local.spans() if span.name == "on-1")
        last.fence = first.fence - 1
        with pytest.raises(AssertionError, match="does not rise"):
            site.judge.check_safety()
