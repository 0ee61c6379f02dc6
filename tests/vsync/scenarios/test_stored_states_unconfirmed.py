"""A disk that was cut off has unconfirmed entries where a member has confirmed ones."""

from contextlib import ExitStack, closing

import pytest

from tests.lab.locks.swarm.budgets import shrunk
from tests.lab.ring.disks.plan import TIMING
from tests.lab.ring.simulator.options import LinkOptions, Options
from tests.lab.ring.states.episodes import Episodes
from tests.lab.ring.states.mutants import MUTANTS
from tests.lab.ring.states.plan import Plan
from tests.lab.ring.states.world import World
from tests.mutation import fails_with, named, reverted
from vsync.replicas import origin
from vsync.replicas.member import Feed, Member
from vsync.services.states.extents import Extent

COUNTS_ENTRIES = named(MUTANTS, "states: unconfirmed entries beat the copy of a member")


class Loss:
    """Three nodes, of which only the third keeps its disk."""

    def __init__(self, world):
        self.world, self.operator = world, Episodes(world)
        self.operator.mend()
        self.first, self.second, self.survivor = world.cluster.nodes.values()

    def result(self, program, verb):
        call = self.world.call(program, verb)
        self.world.wait(10, lambda: call.outcome)
        return call.outcome

    def new_member(self, host, writes):
        member = self.world.program_at(host, is_new=True)
        assert {self.result(member, verb) for verb in ("read", *["write"] * writes)} == {"ok"}
        return member

    def diverge(self, writes, loads=False):
        """The survivor gets three unconfirmed writes. Return a member that continues with the other nodes.

        ``loads``: that member has its writes only from a checkpoint.
        """
        self.operator.isolate([self.survivor], is_ahead=True)
        member = self.new_member(self.first, writes)
        if loads:
            member.driver.calls.member.outbox.compaction.saves = 1
            assert self.result(member, "read") == "ok"
            state = self.first.core.states.log.catalog.states[member.ledger.name]
            assert self.world.wait(2, lambda: state.checkpoints[-1].base == state.index)
            member = self.new_member(self.first, 0)
        return member

    def lag(self):
        """Return a member that misses writes which all disks have."""
        member = self.new_member(self.first, 2)
        self.disconnect(member)
        self.newest = self.new_member(self.second, 2).copy.numbers[:]
        assert self.world.wait(2, self.world.have_disks_all_rows)
        return member

    def disconnect(self, member):
        member.dial = lambda: None
        member.session.hang_up(0)

    def reconnect(self, member):
        vars(member).pop("dial", None)

    def strike(self, member, is_absent=False):
        for program in [each for each in self.world.programs if each is not member]:
            program.kill()
        for host in self.first, self.second:
            host.crash()
            host.lose_copies()
        if is_absent:
            self.disconnect(member)
        self.world.guarantee.copy_lost()
        self.operator.heal()
        self.operator.start([self.first, self.second])
        self.world.wait(3)

    def end(self, how, member=None):
        world = self.world
        if how == "recover":
            call = world.backups.recover(self.second, [])
        else:
            call = world.call(
                member if how == "own resume" else world.program_at(self.second, is_new=True), "resume"
            )
        self.operator.finish(call)
        assert call.outcome == "ok"

    def stored(self):
        return self.new_member(self.survivor, 0).copy.numbers


@pytest.fixture
def begin():
    with ExitStack() as stack:

        def begin(writers_kept=256):
            stack.enter_context(shrunk({"vsync.services.states.catalog.WRITERS_KEPT": writers_kept}))
            options = Options(1, 3, timing=TIMING, links=LinkOptions(100, 200))
            return Loss(stack.enter_context(closing(World(Plan(options)))))

        yield begin


def check_that_the_member_wins(loss, member, how):
    confirmed = member.copy.numbers[:]
    loss.strike(member)
    loss.end(how, member)
    assert (loss.result(member, "read"), member.copy.numbers, loss.stored()) == ("ok", confirmed, confirmed)
    assert not loss.world.met["choice left to the operator"]


@fails_with(COUNTS_ENTRIES)
@pytest.mark.parametrize(("how", "writes"), [("recover", 1), ("recover", 3), ("resume", 1), ("own resume", 3)])
def test_the_confirmed_writes_of_a_connected_member_win(begin, how, writes):
    loss = begin()
    check_that_the_member_wins(loss, loss.diverge(writes), how)


@fails_with(reverted(Feed._load, 'if "extent" in plan', "if False"))
def test_a_member_that_has_only_loaded_a_checkpoint_wins_too(begin):
    loss = begin()
    check_that_the_member_wins(loss, loss.diverge(1, loads=True), "recover")


@fails_with(reverted(origin.is_unseen, "each.includes(own)", "own.last <= each.last"))
@pytest.mark.parametrize("how", ["recover", "resume"])
def test_a_member_that_returns_later_keeps_its_confirmed_writes(begin, how):
    loss = begin()
    member = loss.diverge(1)
    confirmed = member.copy.numbers[:]
    loss.strike(member, is_absent=True)
    loss.end(how)
    loss.reconnect(member)
    assert (loss.result(member, "read"), member.copy.numbers) == ("StateLost", confirmed)


@pytest.mark.parametrize("is_absent", [False, True], ids=["connected", "returns later"])
@pytest.mark.parametrize("how", ["recover", "resume"])
def test_a_member_that_only_lags_follows_the_disk(begin, how, is_absent):
    loss = begin()
    member = loss.lag()
    loss.strike(member, is_absent=True)
    if not is_absent:
        loss.reconnect(member)
        assert loss.result(member, "read") == "StateLost"
    assert len(member.copy.numbers) < len(loss.newest)
    loss.end(how)
    loss.reconnect(member)
    assert (loss.result(member, "read"), member.copy.numbers) == ("ok", loss.newest)
    assert not loss.world.met["choice left to the operator"]


@fails_with(reverted(Extent.includes, "is_known = False", "pass"))
def test_the_operator_chooses_if_the_disk_may_have_forgotten_the_writer(begin):
    loss = begin(writers_kept=1)
    loss.strike(loss.diverge(1))
    loss.end("recover")
    assert loss.world.met["choice left to the operator"] == 1


@fails_with(reverted(Member._begin, "seen_argument(answer, others)", "seen_argument(answer, copies)"))
def test_after_resume_a_member_keeps_its_copy_if_the_disk_may_have_forgotten_the_writer(begin):
    loss = begin(writers_kept=1)
    member = loss.diverge(1)
    confirmed = member.copy.numbers[:]
    loss.strike(member)
    loss.end("resume")
    assert (loss.result(member, "read"), member.copy.numbers) == ("StateLost", confirmed)
