"""Replicated states under faults of disks. The simulator's ledger judges each answer."""

from contextlib import ExitStack, closing

import pytest

from tests.lab.locks.swarm.budgets import shrunk
from tests.lab.ring.disks.plan import TIMING
from tests.lab.ring.simulator.machine import FULL, HUNG
from tests.lab.ring.simulator.options import LinkOptions, Options
from tests.lab.ring.states.episodes import Episodes
from tests.lab.ring.states.mutants import MUTANTS
from tests.lab.ring.states.plan import REPLICA, Plan
from tests.lab.ring.states.world import World
from tests.mutation import fails_with, named, reverted
from vsync.core.core import Core
from vsync.replicas import origin
from vsync.replicas.driver.flows import Driver
from vsync.replicas.entries import Entries
from vsync.replicas.member import Member
from vsync.replicas.upload import Upload
from vsync.runtime.storage.reserve import Reserve
from vsync.services.states import limits, quotas, service
from vsync.services.states.catalog import LIMITS, Catalog
from vsync.services.states.log import Log
from vsync.services.states.own_copy import OwnCopy
from vsync.services.states.start import start_of
from vsync.store import copies, lineage
from vsync.store.blocks import LAST_BYTES, RESERVE_BYTES
from vsync.types.views import QuorumConfig
from vsync.wire import versions

#: Each write becomes a block, and only the disk has it.
BLOCKS = {"vsync.services.states.catalog.TAIL_BYTES": 1, "vsync.store.blocks.CACHE_BYTES": 0}


@pytest.fixture
def begin():
    """Return a function that starts three nodes, and returns their operator and their hosts."""
    with ExitStack() as stack:

        def begin(budgets=BLOCKS, quorum=None, diskless=(), is_former=False, votes=(), **plan):
            links, quorum = LinkOptions(100, 200), quorum or QuorumConfig()
            options = Options(1, 3, timing=TIMING, links=links, quorum=quorum, votes=votes)
            stack.enter_context(shrunk(budgets))
            operator = Episodes(stack.enter_context(closing(World(Plan(options, diskless=diskless, **plan)))))
            for node in diskless:
                operator.cluster[node].has_state_dir = False
            operator.cluster[3].former = is_former
            operator.mend()
            return operator, *operator.cluster.nodes.values()

        yield begin


def outcome(operator, host, verb, leases=10):
    """That of a call of a new program; empty if it still waits."""
    world = operator.world
    call = world.call(world.program_at(host, is_new=True), verb)
    world.wait(leases, lambda: call.outcome)
    return call.outcome


def cut_power(operator, returning):
    for program in list(operator.world.programs):
        program.kill()
    operator.kill(operator.hosts)
    operator.repair(operator.hosts)
    operator.start(returning)


def test_a_confirmed_write_survives_a_crash_of_all_nodes_and_programs(begin):
    operator, a, b, c = begin()
    operator.spoil([c], HUNG)
    assert outcome(operator, a, "write") == "ok"
    cut_power(operator, [b, c])
    assert outcome(operator, c, "read") == "ok"


def test_nobody_sees_a_write_that_only_one_disk_has(begin):
    operator, _, b, c = begin()
    (sequence,) = operator.world.ledgers["dictionary-0"].sequences.values()
    confirmed = list(sequence)
    operator.spoil([b, c], FULL)
    operator.world.call(operator.world.programs[0], "write")
    operator.world.wait(1)
    cut_power(operator, [b, c])
    assert outcome(operator, b, "read") == "ok"
    assert sequence == confirmed


@fails_with(reverted(Log.announce, "self._stop()", "pass"))
@pytest.mark.parametrize("verb", ["write", "read"])
def test_nodes_that_have_announced_their_stamps_confirm_nothing_in_the_old_view(begin, verb):
    """The next view continues with those stamps. The window is too short for random faults, so it is held open."""
    operator, a, b, c = begin()
    world, program = operator.world, operator.world.program_at(a, is_new=True)
    first = world.call(program, "write")
    assert world.wait(1, lambda: first.outcome == "ok")
    for host in (b, c):
        host.core.states.announce()
    call = world.call(program, verb)
    assert not world.wait(2, lambda: call.outcome)
    a.reform()
    assert world.wait(2, lambda: call.outcome == "ok")


@fails_with(named(MUTANTS, "states: a blank disk counts beside an older copy"))
def test_a_blank_and_a_stale_disk_wait_for_the_third(begin):
    operator, a, b, c = begin()
    operator.spoil([c], HUNG)
    assert outcome(operator, a, "write") == "ok"
    cut_power(operator, [])
    b.lose_copies()
    operator.start([b, c])
    operator.world.wait(1)
    b.reform()
    assert outcome(operator, b, "read", 2) == ""
    a.start()
    assert outcome(operator, b, "read") == "ok"


def test_after_most_disks_are_lost_calls_raise_until_resume(begin):
    operator, a, b, c = begin()
    cut_power(operator, [])
    for host in (a, b):
        host.lose_copies()
    operator.guarantee.copy_lost()
    operator.start([a, b, c])
    assert [outcome(operator, a, verb) for verb in ("read", "resume", "write")] == ["StateLost", "ok", "ok"]


@fails_with(named(MUTANTS, "states: the log is new after a resume"))
def test_the_log_of_a_resumed_state_is_a_replay_for_a_member_that_has_applied_it(begin):
    operator, a, b, _ = begin(kinds=(REPLICA,))
    member = operator.world.program_at(a, is_new=True)
    assert result(operator.world, member, "write") == "ok"
    for host in operator.hosts:
        host.crash()
    for host in (a, b):
        host.lose_copies()
    operator.guarantee.copy_lost()
    operator.start(operator.hosts)
    outcomes = [result(operator.world, member, verb) for verb in ("read", "resume", "write")]
    assert outcomes == ["StateLost", "ok", "ok"]


@fails_with(
    reverted(Driver.await_state, "while before != member.progress:", "while False:"),
    reverted(Entries.stage, "self.staged = Entries()", "pass"),
)
def test_a_dictionary_opens_with_its_checkpoint_and_its_log(begin):
    operator, a, b, _ = begin(traits=("peeks",))
    assert [outcome(operator, a, "write"), outcome(operator, b, "read")] == ["ok", "ok"]
    assert operator.world.met["opening judged"] >= 2


def lose_all_copies(operator):
    """Return a member that has seen a write, and keeps running."""
    world, (a, *_) = operator.world, operator.hosts
    member = world.program_at(a, is_new=True)
    assert result(world, member, "write") == "ok"
    for program in [each for each in world.programs if each is not member]:
        program.kill()
    for host in operator.hosts:
        host.crash()
    for host in operator.hosts:
        host.lose_copies()
    operator.guarantee.copy_lost()
    operator.start(operator.hosts)
    return member


def result(world, program, verb):
    call = world.call(program, verb)
    world.wait(10, lambda: call.outcome)
    return call.outcome


@fails_with(
    reverted(origin.Origin._resume, "missing := self.offers.missing()", "missing := []"),
    reverted(origin.Origin._resume, " or not link.knows_peers", ""),
    reverted(origin.Origin._resume, "if holder is not None and", "if False and"),
)
def test_resume_continues_with_the_copy_of_another_member(begin):
    operator, _, b, _ = begin()
    world, member = operator.world, lose_all_copies(operator)
    seen, newcomer = list(member.copy.numbers), world.program_at(b, is_new=True)
    assert result(world, member, "read") == "StateLost"
    assert [result(world, each, verb) for each, verb in ((newcomer, "resume"), (member, "read"))] == ["ok", "ok"]
    assert newcomer.copy.numbers == member.copy.numbers == seen != []


@fails_with(
    reverted(origin.is_deleted, "last_loss(answer)", '(0 if answer["exists"] else answer["whole_since"])'),
    reverted(origin.is_created_again, "known is not None", "False"),
)
def test_a_member_keeps_its_copy_if_another_program_creates_the_lost_state_again(begin):
    operator, a, b, _ = begin()
    world, member = operator.world, lose_all_copies(operator)
    seen = list(member.copy.numbers)
    assert result(world, member, "read") == "StateLost"
    for verb in ("accept_loss", "write"):
        call = world.command(b, verb) if verb != "write" else world.call(world.program_at(b, is_new=True), verb)
        assert world.wait(10, lambda call=call: call.outcome == "ok")
    world.wait(2)
    assert [result(world, member, verb) for verb in ("read", "resume")] == ["StateLost"] * 2
    deletion = world.command(a, "delete")
    assert world.wait(10, lambda: deletion.outcome == "ok")
    assert (result(world, member, "resume"), member.copy.numbers) == ("ok", seen)


def lose_copies(operator, *hosts):
    for host in operator.hosts:
        host.crash()
    for host in hosts:
        host.lose_copies()
    operator.guarantee.copy_lost()
    operator.start(operator.hosts)


@fails_with(reverted(origin.Acceptance.covers, "loss == self._loss", "True"))
def test_a_resume_that_is_held_up_does_not_accept_a_further_loss(begin):
    operator, a, b, c = begin()
    world, name = operator.world, "dictionary-0"
    member = world.program_at(c, is_new=True)
    assert result(world, member, "write") == "ok"
    world.wait(1, world.have_disks_all_rows)
    lose_copies(operator, a, b)
    assert result(world, member, "read") == "StateLost"
    resume = world.call(member, "resume")
    assert world.wait(10, lambda: not c.core.states.log.catalog.why_lost(name))
    member.stalled_until = world.cluster.scheduler.now + 3 * TIMING.lease
    assert outcome(operator, a, "write") == "ok"
    lose_copies(operator, a, b)
    assert world.wait(10, lambda: resume.outcome)
    assert (resume.outcome, outcome(operator, a, "read")) == ("StateLost", "StateLost")


@fails_with(reverted(Driver.resume, "Acceptance(member.told_loss)", "Acceptance(None)"))
def test_a_resume_that_has_had_no_answer_accepts_only_the_loss_that_its_program_knows(begin):
    operator, a, b, c = begin()
    world = operator.world
    member = world.program_at(c, is_new=True)
    assert result(world, member, "write") == "ok"
    world.wait(1, world.have_disks_all_rows)
    lose_copies(operator, a, b)
    assert result(world, member, "read") == "StateLost"
    c.crash()
    resume = world.call(member, "resume")
    world.wait(0.1)
    member.stalled_until = world.cluster.scheduler.now + 8 * TIMING.lease
    operator.start([c])
    assert (outcome(operator, a, "resume", 3), outcome(operator, a, "write", 3)) == ("ok", "ok")
    lose_copies(operator, a, b)
    assert world.wait(20, lambda: resume.outcome)
    assert (resume.outcome, outcome(operator, a, "read")) == ("StateLost", "StateLost")
    assert result(world, member, "resume") == "ok"


@fails_with(reverted(Member._on_followed, "or has_further_loss", ""))
def test_the_upload_of_a_resume_ends_with_a_further_loss(begin, monkeypatch):
    operator = begin()[0]
    world, member = operator.world, lose_all_copies(operator)
    assert result(world, member, "read") == "StateLost"
    with monkeypatch.context() as patch:
        patch.setattr(Upload, "act", lambda upload: None)
        resume = world.call(member, "resume")
        assert world.wait(10, lambda: member.driver.calls.member.upload)
        member.stalled_until = world.cluster.scheduler.now + 8 * TIMING.lease
        lose_copies(operator, *operator.hosts)
    assert world.wait(20, lambda: resume.outcome)
    assert resume.outcome == "StateLost"


@fails_with(reverted(service.StateService._report_shortage, "blocks.is_behind", "bool(blocks.missing)"))
def test_a_node_whose_unwritten_blocks_exceed_its_reserve_does_not_count_for_removals(begin):
    operator, a, b, c = begin()
    world, store = operator.world, a.core.stores["states"]
    member = world.program_at(a, is_new=True)
    assert result(world, member, "write") == "ok"
    world.set_room(c, -RESERVE_BYTES // 2)
    world.wait(1)
    assert {result(world, member, "write") for _ in range(20)} == {"ok"}
    blocks = c.core.states.log.copy.blocks
    world.set_room(c, LAST_BYTES + blocks.unwritten_bytes - RESERVE_BYTES)
    world.set_room(b, -RESERVE_BYTES)
    world.wait(1)
    assert not blocks.missing
    assert "n3 (it has yet to catch up" in store.trouble(quotas.SHORT)
    world.set_room(c, -RESERVE_BYTES // 2)
    assert world.wait(10, lambda: not store.trouble(quotas.SHORT))


@fails_with(reverted(quotas.shortage, "BEHIND if is_behind else SHORT", "SHORT"))
def test_a_node_that_has_no_room_to_catch_up_does_not_count_for_removals(begin):
    """Otherwise a removal or a checkpoint would be admitted, and would wait forever."""
    one_by_one = {"vsync.services.states.log.FETCHED_BYTES": 1, "vsync.services.states.transfer.AT_ONCE": 1}
    operator, a, b, c = begin(BLOCKS | one_by_one)
    world, store = operator.world, a.core.stores["states"]
    c.crash()
    assert {outcome(operator, a, "write") for _ in range(4)} == {"ok"}
    for host, room in (a, -RESERVE_BYTES // 2), (b, -RESERVE_BYTES), (c, -RESERVE_BYTES // 2):
        world.set_room(host, room)
    operator.start([c])
    assert world.wait(10, lambda: c.core.states.log.is_current and c.core.states.log.copy.blocks.missing)
    world.wait(1)
    assert "n3 (it has yet to catch up" in store.trouble(quotas.SHORT)
    world.set_room(c, RESERVE_BYTES // 4)
    assert world.wait(10, lambda: not store.trouble(quotas.SHORT))
    assert c.core.stores["states"].shortage == quotas.SHORT


def command(world, host, verb):
    call = world.command(host, verb)
    assert world.wait(10, lambda: call.outcome == "ok")


def lose_newest_writes(operator):
    """Return a member with the writes of the remaining disk, and one with a further write."""
    world, (a, b, c) = operator.world, operator.hosts
    behind, ahead = (world.program_at(host, is_new=True) for host in (c, a))
    assert result(world, behind, "write") == "ok"
    assert world.wait(2, world.have_disks_all_rows)
    for program in [each for each in world.programs if each not in (behind, ahead)]:
        program.kill()
    c.crash()
    assert result(world, ahead, "write") == "ok"
    for host in (a, b):
        host.crash()
        host.lose_copies()
    operator.guarantee.copy_lost()
    operator.start(operator.hosts)
    assert [result(world, each, "read") for each in (behind, ahead)] == ["StateLost"] * 2
    return behind, ahead


@fails_with(
    reverted(origin.is_unseen, "each.includes(own)", "True"),
    reverted(Catalog._with_seen, "stored.get(each, ())", "()"),
)
def test_a_member_keeps_its_copy_only_if_that_has_writes_which_the_recovery_has_not_seen(begin):
    operator, _, b, _ = begin()
    world, (behind, ahead) = operator.world, lose_newest_writes(operator)
    kept = list(ahead.copy.numbers)
    command(world, b, "accept_loss")
    assert result(world, behind, "write") == "ok"
    assert [result(world, ahead, verb) for verb in ("read", "resume")] == ["StateLost"] * 2
    assert ahead.copy.numbers == kept


@fails_with(reverted(Catalog._with_seen, ", *copies)", ",)"))
def test_members_follow_the_copy_that_a_recovery_has_chosen(begin, monkeypatch):
    operator, _, b, _ = begin()
    world, (behind, ahead) = operator.world, lose_newest_writes(operator)
    chosen, choice = list(behind.copy.numbers), world.rng.choice
    with monkeypatch.context() as patch:
        patch.setattr(world.rng, "choice", lambda items: items[0] if type(items[0]) is tuple else choice(items))
        command(world, b, "recover")
    assert [result(world, each, "read") for each in (behind, ahead)] == ["ok"] * 2
    assert ahead.copy.numbers == chosen


@fails_with(reverted(service.StateService._records_seen, "not older_members(self.log.view, RECORDS_SEEN)", "True"))
def test_a_loss_ends_without_a_new_message_beside_a_node_of_the_last_release(begin):
    operator, a, b, _ = begin(is_former=True)
    world, (behind, _) = operator.world, lose_newest_writes(operator)
    command(world, b, "accept_loss")
    assert result(world, behind, "write") == "ok"
    assert world.wait(2, world.have_disks_all_rows)
    assert a.core.states.log.catalog.seen == {}


@fails_with(reverted(service.StateService._request_delete, "NOWHERE if is_lost and", "NOWHERE if False and"))
def test_a_lost_state_that_is_deleted_stays_lost(begin):
    operator, a, b, _ = begin()
    for member in lose_newest_writes(operator):
        member.kill()
    command(operator.world, b, "delete")
    assert [outcome(operator, a, verb) for verb in ("read", "resume", "write")] == ["StateLost", "ok", "ok"]


@fails_with(reverted(service.StateService._unavailable_checkpoint, "return newest if", "return b'' if"))
def test_the_older_checkpoint_replaces_one_that_is_corrupt_on_all_disks(begin):
    operator, a, b, _ = begin(BLOCKS | {"vsync.services.states.quotas.LEAST_LOG": 1})
    assert [outcome(operator, a, "write") for _ in range(3)] == ["ok"] * 3
    operator.world.wait(1)
    cut_power(operator, [])
    state = a.core.states.log.catalog.states["dictionary-0"]
    for host in operator.hosts:
        host.blocks[state.keys_of(state.checkpoints[1].upload)[0]] = b"corrupt"
        operator.world.corrupted.add(host)
    operator.start(operator.hosts)
    assert outcome(operator, b, "read", 40) == "ok"  # the ledger demands all writes


@fails_with(reverted(versions.older_members, "< release", "< b''"))
def test_the_permissions_of_a_state_do_not_change_beside_a_node_of_the_last_release(begin):
    for is_former, expected in ((False, "ok"), (True, "older_node")):
        operator, a, _, _ = begin(is_former=is_former)
        call = operator.world.command(a, "set_access")
        operator.world.wait(10, lambda call=call: call.outcome)
        assert call.outcome == expected


def set_limits(operator, host):
    call = operator.world.command(host, "set_limits")
    operator.world.wait(10, lambda: call.outcome)
    return call.outcome


def limits_at(host):
    """Those that an operator has set."""
    shared = host.core.states.log.catalog.limits
    return shared and shared.values


def test_limits_change_on_full_disks_and_survive_with_the_last_copy(begin):
    operator, a, b, c = begin()
    for host in operator.hosts:
        operator.world.set_room(host, -RESERVE_BYTES)
    assert [outcome(operator, a, "write"), set_limits(operator, a)] == ["no_space", "ok"]
    wanted = limits_at(a)
    cut_power(operator, [a, b, c])
    assert outcome(operator, c, "write") == "ok"
    operator.world.wait(1, operator.world.have_disks_all_rows)
    cut_power(operator, [])
    for host in (a, b):
        host.lose_copies()
    operator.guarantee.copy_lost()
    operator.start([a, b, c])
    assert outcome(operator, a, "read") == "StateLost"
    assert limits_at(a) == limits_at(c) == wanted is not None
    assert set_limits(operator, a) == "ok"


@fails_with(reverted(limits.check_releases, "if older :=", "if older := '' and"))
def test_limits_are_not_set_beside_a_node_of_the_last_release(begin):
    operator, a, _, _ = begin(is_former=True)
    assert set_limits(operator, a) == "older_node"


def test_only_the_first_change_of_limits_needs_all_nodes(begin):
    operator, a, _, c = begin()
    for expected in ("invalid", "ok"):
        operator.leave([c])
        assert outcome(operator, a, "write") == "ok"
        assert set_limits(operator, a) == expected
        operator.mend()
        assert limits_at(c) == limits_at(a)
        assert set_limits(operator, a) == "ok"


@fails_with(
    reverted(Log._continue_in, "older_members(view, SETS_LIMITS)", "False"),
    reverted(OwnCopy._has_rows_of_disk, "not self.catalog.limits.belongs_to(self.stamp)", "False"),
)
def test_no_node_has_the_limits_after_a_downgrade_and_another_upgrade(begin):
    operator, a, _, c = begin()
    assert set_limits(operator, a) == "ok"
    row = a.core.states.log.catalog.rows[LIMITS]
    operator.leave([c])
    c.former = True
    operator.mend()
    operator.world.wait(1, operator.world.have_disks_all_rows)
    cut_power(operator, [])
    c.former, c.copies["states"].rows[LIMITS] = False, row  # 0.7.0 leaves it on its disk
    operator.mend()
    assert [limits_at(host) for host in operator.hosts] == [None] * 3


@fails_with(reverted(Core.has_replaced, "return ring >= max(", "return 0 <= max("))
def test_a_file_that_was_set_aside_is_not_given_up_after_a_loss(begin):
    operator, a, b, c = begin()
    ring = a.view.id.seq
    cut_power(operator, [])
    for host in (a, b):
        host.lose_copies()
    operator.guarantee.copy_lost()
    operator.start([a, b, c])
    assert outcome(operator, a, "resume") == "ok"
    assert operator.world.wait(2, lambda: a.core.stores["states"].is_complete)
    assert not a.core.has_replaced("states", ring)


@fails_with(reverted(Core.has_replaced, "not self.stores[store].is_complete or ", ""))
def test_a_file_that_was_set_aside_is_given_up_once_the_disk_has_a_complete_copy(begin):
    operator, a, b, _ = begin()
    ring = a.view.id.seq
    operator.kill([a])
    a.lose_copies()
    operator.spoil([a], HUNG)
    operator.start([a])
    assert outcome(operator, a, "read") == outcome(operator, b, "write") == "ok"
    assert not a.core.has_replaced("states", ring)
    operator.repair([a])
    assert operator.world.wait(2, lambda: a.core.has_replaced("states", ring))


@pytest.mark.parametrize(
    ("votes", "restarts", "expected"),
    [((1, 1, 0), False, "ok"), ((1, 1, 0), True, "StateLost"), ((1, 1, 1), False, "StateLost")],
)
def test_under_manual_half_of_the_votes_continue_unless_the_others_may_have(begin, votes, restarts, expected):
    operator, a, b, c = begin(quorum=QuorumConfig("manual"), votes=votes)
    assert outcome(operator, b, "write") == "ok"
    operator.kill([a, b, c] if restarts else [b, c])
    operator.start([a])
    operator.world.wait(2)
    operator.guarantee.cause = "an operator has named only some nodes"
    operator.command("nodes", "set_view", a, nodes=[1], off=[2, 3])
    assert outcome(operator, a, "read") == expected


def test_replacing_all_disks_one_after_another_loses_nothing(begin):
    operator, a, _, _ = begin()
    operator.renew_disks()
    assert operator.world.met["disk renewed"] == 3
    assert outcome(operator, a, "read") == "ok"


@pytest.mark.parametrize("fault", [HUNG, FULL])
def test_a_node_with_a_bad_disk_fetches_the_blocks_that_its_programs_need(begin, fault):
    operator, a, _, c = begin()
    assert outcome(operator, a, "write") == "ok"
    operator.spoil([c], fault)
    assert outcome(operator, a, "write") == "ok"
    assert outcome(operator, c, "write") == "ok"


def test_a_node_keeps_fetched_blocks_that_exceed_its_bound_for_unwritten_ones(begin):
    operator, a, _, c = begin({**BLOCKS, "vsync.services.states.own_copy.UNWRITTEN_BYTES": 0})
    operator.kill([c])
    assert outcome(operator, a, "write") == "ok"
    c.start()
    assert operator.world.wait(2, operator.world.have_disks_all_rows)


def test_a_view_of_mostly_diskless_nodes_records_that_writes_may_be_lost(begin):
    """That view refuses all calls, but under this policy a smaller one before and after it serves."""
    operator, a, b, c = begin(quorum=QuorumConfig("last_man_standing", auto_tie_breaker=True), diskless=(1, 2))

    def leave_one():
        for host in (c, b):
            operator.leave([host])
            operator.world.wait(1)

    leave_one()
    assert outcome(operator, a, "write") == "ok"
    operator.start([b, c])
    operator.spoil([c], FULL)
    operator.world.wait(1)
    cut_power(operator, [a, b, c])
    operator.world.wait(1)
    leave_one()
    assert outcome(operator, a, "read") == "StateLost"


def test_a_node_of_the_last_release_stores_the_states_too(begin):
    operator, a, b, c = begin(is_former=True)
    operator.spoil([b], HUNG)
    assert outcome(operator, a, "write") == "ok"
    cut_power(operator, [b, c])
    assert outcome(operator, b, "read") == "ok"


def test_where_both_sides_may_act_a_confirmed_write_is_lost(begin):
    operator, a, b, _ = begin(quorum=QuorumConfig("none", unsafe=True))
    operator.split([a])
    operator.world.wait(2)
    assert [outcome(operator, host, "write") for host in (a, b)] == ["ok", "ok"]
    confirmed = {program.copy.numbers[-1] for program in operator.world.programs[-2:]}
    operator.heal()
    operator.world.wait(2)
    assert outcome(operator, a, "read") == "ok"
    assert len(confirmed.intersection(operator.world.programs[-1].copy.numbers)) == 1


def damage_newest_block(operator, host, is_deleted):
    """A start notices a deleted block. Other damage shows only when the block is read."""
    key = max(host.blocks)
    host.blocks[key] = b"damaged"
    if is_deleted:
        del host.blocks[key]
    operator.world.corrupted.add(host)


@pytest.mark.parametrize("is_deleted", [True, False])
def test_the_states_continue_without_an_unconfirmed_write_whose_only_block_is_damaged(begin, is_deleted):
    operator, a, b, c = begin()
    operator.spoil([b, c], FULL)
    operator.world.call(operator.world.programs[0], "write")
    operator.world.wait(1)
    cut_power(operator, [])
    damage_newest_block(operator, a, is_deleted)
    operator.start([a, b, c])
    assert outcome(operator, b, "write") == "ok"
    assert operator.world.wait(1, lambda: a.core.stores["states"].has_copy)


@pytest.mark.parametrize("is_deleted", [True, False])
def test_a_majority_that_has_missed_an_override_does_not_replace_a_damaged_copy(begin, is_deleted):
    operator, a, b, c = begin()
    operator.kill([b, c])
    operator.world.wait(2)
    operator.guarantee.cause = "an operator has overridden the quorum"
    operator.command("node", "bootstrap", a, override=True)
    assert [outcome(operator, a, verb) for verb in ("read", "resume", "write")] == ["StateLost", "ok", "ok"]
    cut_power(operator, [])
    damage_newest_block(operator, a, is_deleted)
    operator.start([a, b, c])
    assert outcome(operator, b, "read", 2) == ""
    b.reform()
    operator.world.wait(1)
    view = b.view
    assert outcome(operator, b, "read", 2) == ""
    assert b.view is view


def recover_without_the_last_write(operator, resumes=True):
    """The first node continues alone. Only the other two have the last confirmed write."""
    a, b, _ = operator.cluster.nodes.values()
    operator.spoil([a], HUNG)
    assert outcome(operator, b, "write") == "ok"
    cut_power(operator, [])
    operator.continue_with([a])
    assert outcome(operator, a, "read") == "StateLost"
    if resumes:
        assert [outcome(operator, a, verb) for verb in ("resume", "write")] == ["ok", "ok"]


def return_one_by_one(operator, hosts):
    for host in hosts:
        host.start()
        assert operator.world.wait(10, lambda host=host: host.core.stores["states"].is_complete)


@fails_with(named(MUTANTS, "states: a returning node overwrites writes that a recovery has not seen"))
def test_nodes_that_return_after_a_recovery_keep_their_copies(begin):
    operator, a, b, c = begin()
    recover_without_the_last_write(operator)
    before = [[host.copies["states"].stamp] for host in (b, c)]
    return_one_by_one(operator, [b, c])
    assert [[file.copy.stamp for file in host.set_aside] for host in (a, b, c)] == [[], *before]


@fails_with(reverted(Log._has_rows, "continuing_lineage(view) is None", "False"))
def test_a_node_keeps_its_copy_if_a_node_of_the_last_release_has_recovered(begin):
    operator, a, b, _ = begin()
    a.former = True
    recover_without_the_last_write(operator)
    return_one_by_one(operator, [b])
    assert len(b.set_aside) == 1


@fails_with(named(MUTANTS, "states: a file that was set aside is deleted after a loss"))
def test_corrupt_files_with_the_last_copy_of_a_write_stay(begin):
    operator, _, b, c = begin()
    recover_without_the_last_write(operator)
    for host in (b, c):
        host.corrupt_file("states")
    operator.start([b, c])
    assert operator.world.wait(10, operator.world.have_disks_all_rows)
    assert len(b.set_aside) == len(c.set_aside) == 1


def overtake(operator):
    """The majority runs again while the first node is off, in a view with a higher number. Then all meet."""
    a, b, c = operator.cluster.nodes.values()
    operator.spoil([b], HUNG)
    b.start()  # it learns the number of the ring, and stores nothing
    assert operator.world.wait(10, lambda: b.view and a.id in b.view.nodes)
    cut_power(operator, [b, c])
    assert operator.world.wait(10, lambda: b.core.stores["states"].confirmed)
    assert b.copies["states"].stamp > a.copies["states"].stamp
    a.start()


@fails_with(reverted(lineage.recovered_stamp, "if recovered <= ", "if 0 <= "))
def test_a_recovery_continues_although_the_previous_majority_has_a_higher_stamp(begin):
    operator, a, b, c = begin()
    recover_without_the_last_write(operator)
    overtake(operator)
    assert operator.world.wait(10, lambda: a.core.stores["states"].confirmed)
    assert operator.world.wait(2, operator.world.have_disks_all_rows)
    assert [len(host.set_aside) for host in (a, b, c)] == [0, 1, 1]
    # The ledger demands the write after the recovery.
    assert [outcome(operator, b, verb) for verb in ("resume", "read")] == ["ok", "ok"]


@fails_with(reverted(start_of, "choice.doubt or OVERRIDDEN", "choice.doubt"))
def test_a_recovered_node_that_returns_takes_back_no_write_of_the_majority_unnoticed(begin):
    operator, a, b, _ = begin()
    recover_without_the_last_write(operator)
    overtake(operator)
    assert operator.world.wait(10, lambda: a.core.stores["states"].confirmed)
    assert outcome(operator, b, "read") == "StateLost"


@fails_with(reverted(Catalog.is_recovered, "return False", "return True"))
def test_a_doubt_that_nobody_has_decided_does_not_replace_confirmed_writes(begin):
    operator, a, b, c = begin()
    recover_without_the_last_write(operator, resumes=False)
    overtake(operator)
    assert operator.world.wait(10, lambda: a.core.stores["states"].is_complete)
    assert outcome(operator, a, "read") == "ok"
    assert [len(host.set_aside) for host in (a, b, c)] == [1, 0, 0]


def replace_one_of_two_disks(begin, restarts=False, **options):
    """The third node has no vote, and no copy. Return the outcome of a read."""
    operator, a, b, c = begin(votes=(1, 1, 0), **options)
    assert outcome(operator, a, "write") == "ok"
    operator.kill([a, b] if restarts else [b])
    operator.world.wait(2)
    b.lose_disk()
    c.crash()
    c.lose_copies()
    operator.guarantee.copy_lost()
    operator.start([a, b, c])
    return outcome(operator, b, "read")


@fails_with(reverted(copies.choose, " or _is_survivor_of_two(view, stamps)", ""))
def test_replacing_the_disk_of_one_of_two_voters_is_no_loss(begin):
    assert replace_one_of_two_disks(begin) == "ok"


@fails_with(reverted(copies._is_survivor_of_two, " and is_running", ""))
def test_a_survivor_that_was_off_may_have_missed_an_override(begin):
    assert replace_one_of_two_disks(begin, restarts=True) == "StateLost"


@fails_with(reverted(copies._is_survivor_of_two, "< TRUSTS_ONE_OF_TWO", "< b''"))
def test_one_of_two_copies_is_not_enough_beside_the_last_release(begin):
    assert replace_one_of_two_disks(begin, is_former=True) == "StateLost"


def test_one_decaying_disk_loses_nothing_and_its_files_are_given_up(begin):
    operator, a, _, _ = begin()
    operator.kill([a])
    a.corrupt_file("states")
    operator.decay()
    assert operator.world.met["file given up"]


@fails_with(reverted(Reserve._needed, "+ LEAST_BYTES", "+ STEP"))
def test_a_small_state_can_be_cleared_when_other_files_have_taken_the_quota(begin):
    operator, *_ = begin()
    operator.hoard("other files", "clear", keys=1)
    assert operator.world.met["emptied: other files"]
