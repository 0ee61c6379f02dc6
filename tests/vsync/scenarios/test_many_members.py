"""Members of one state join in linear time, and still wait for each other in a dispute."""

import sys
from contextlib import closing, contextmanager

from tests.lab.ring.disks.plan import TIMING
from tests.lab.ring.simulator.options import LinkOptions, Options
from tests.lab.ring.states.copy import RISKY
from tests.lab.ring.states.episodes import Episodes
from tests.lab.ring.states.plan import REPLICA, Plan
from tests.lab.ring.states.program import Program
from tests.lab.ring.states.world import World
from tests.mutation import fails_with, reverted
from vsync.replicas.applier import Applier
from vsync.services.groups import table

OPTIONS = Options(1, 3, timing=TIMING, links=LinkOptions(100, 200))


@contextmanager
def counting(calls):
    """Append the number of calls that the product makes, in the nodes and in the library."""
    count = 0

    def note(frame, event, _):
        nonlocal count
        count += event in ("call", "c_call") and frame.f_globals["__name__"].startswith("vsync.")

    sys.setprofile(note)
    try:
        yield
    finally:
        sys.setprofile(None)
    calls.append(count)


def calls_for(members):
    """Return the work for so many members to join, to return after a restart of their node, and to leave."""
    with closing(World(Plan(OPTIONS))) as world:
        Episodes(world).mend()
        host, calls = world.cluster[2], []
        ledger = world.program_at(host).ledger
        world.programs += [Program(world, host, world.plan.kinds[0], ledger) for _ in range(members - 1)]
        programs = list(world.programs)

        def read():
            reads = [world.call(program, "read") for program in programs]
            assert world.wait(40, lambda: not world.calls)
            assert {call.outcome for call in reads} == {"ok"}

        with counting(calls):
            read()
        with counting(calls):
            host.crash()
            host.start()
            read()
        with counting(calls):
            for program in programs:
                program.close()
            assert world.wait(40, lambda: not world.programs)
        return calls


@fails_with(reverted(table._may_be_lazy, "return is_member_data(data)", "return False"))
def test_members_join_return_and_leave_in_linear_time():
    for few, many in zip(calls_for(4), calls_for(16), strict=True):
        assert many < 4.5 * few


@fails_with(reverted(Applier.act, "link.knows_peers and ", ""))
def test_a_dispute_waits_for_a_member_that_no_view_has_named():
    with closing(World(Plan(OPTIONS, kinds=(REPLICA,), traits=(RISKY,)))) as world:
        Episodes(world).mend()
        raises, succeeds = programs = [world.program_at(world.cluster[node]) for node in (1, 2)]
        for program in programs:
            program.copy.is_fragile = program is raises
            world.call(program, "read")
        assert world.wait(10, lambda: not world.calls)
        assert not raises.driver.calls.member.link.knows_peers
        succeeds.stalled_until = world.cluster.scheduler.now + TIMING.lease
        write = world.call(raises, "write", kind=RISKY)
        assert world.wait(10, lambda: write.outcome)
        assert write.outcome == "Diverged"
