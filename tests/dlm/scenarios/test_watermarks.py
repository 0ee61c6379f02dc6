"""A reply to RESUME proves that nobody else has had the lock only if that is certain (M23).

The tests send RESUME themselves, so they see what any library sees.
"""

import os

import pytest

from dlm.table import lockspace_messages, snapshot
from dlm.table.copies import surviving_state
from dlm.table.copies.table_copy import Replica
from dlm.table.lockspaces import Spaces
from dlm.table.messages import Kind
from tests.dlm.keeping import LEASE_S, KeepStage
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.lab.mutant import FIRST
from tests.manual.desk import Desk
from tests.mutation import fails_with, named, reverted
from vsync.quorum import manual, policy

NOT_RAISED = reverted(lockspace_messages.on_set, "space.watermark = table.highest_token", "pass")
COPIED_AS_ZERO = named(MUTANTS, "late: a copy of the table has the watermark 0")
MISSING_IS_ZERO = reverted(snapshot._put_head, "table.highest_token", "0")
NOT_RAISED_BY_VIEWS = reverted(surviving_state._follows_all_primary_views, FIRST, "return True")


class Story(KeepStage):
    """The lock ``r`` is in lockspace ``a``, and its holder reaches no node any more."""

    def __init__(self, answer="stable"):
        super().__init__()
        self.ask(lambda client: client.create_space("a", answer=answer))

    def ask(self, flow, node=2):
        program = self.program(node)
        return self.call(program, lambda: flow(program.client))

    def set_answer(self, answer, space="a"):
        self.ask(lambda client: client.set_space(space, answer=answer))

    def park(self, space="a"):
        holder, self.held = self.holder(mode="PR", space=space)  # the loss of a writer would delay the next grant
        self.space, self.secret, self.moves = space, self.held._record.kept.secret, 0
        holder.reset(goes_to=None)
        self.until(self.parked)

    def resume(self, node):
        self.moves += 1
        program = self.program(node, remote=True)
        client = self.open(program, self.space)
        args = {"space": self.space, "name": b"r", "h": 100, "secret": self.secret, "move": self.moves}
        reply = self.call(program, lambda: client._call("resume", args))
        assert reply["fence"] == self.held.fence
        return reply

    def has_proof(self, node):
        reply = self.resume(node)
        return "watermark" in reply and self.held.fence > reply["watermark"]

    def restart(self, *nodes):
        self.stop_together(*nodes)
        self.start(*nodes)


def copy_like_the_previous_release(patch):
    encode = Spaces.encode
    patch.setattr(Spaces, "encode", lambda spaces, with_watermarks=False: encode(spaces))


def grant_in_secret(monkeypatch, first_answer):
    """Node 1 expires the lock and grants it while the others hear nothing. Their timers are merely late."""
    story, send, expiries = Story(first_answer), Replica.send, []

    def send_except_expiry(replica, kind, body, keys=()):
        return expiries.append(body) if kind == Kind.EXPIRE else send(replica, kind, body, keys)

    monkeypatch.setattr(Replica, "send", send_except_expiry)
    story.park()
    story.set_answer("delivery")
    rival = story.waiter(node=1, space="a")
    story.until(lambda: expiries)
    story.mute(1)
    story.cluster[1]._input(lambda now: send(story.locks.lockers[1].replica, Kind.EXPIRE, expiries[0]))
    story.takes_over(rival, story.held)
    story.cluster.crash(1)
    story.until(lambda: story.locks.lockers[3].replica.primary.nodes == (2, 3))
    story.cluster.network.drop = None
    assert story.parked()
    return story


@fails_with(named(MUTANTS, "late: a lockspace with delivery has a watermark"))
def test_a_lockspace_that_answers_at_delivery_gives_no_proof(monkeypatch):
    assert "watermark" not in grant_in_secret(monkeypatch, "stable").resume(2)


@fails_with(NOT_RAISED)
@pytest.mark.parametrize("first_answer", ["stable", "delivery"])
def test_a_return_to_stable_does_not_hide_a_secret_grant(monkeypatch, first_answer):
    story = grant_in_secret(monkeypatch, first_answer)
    story.set_answer("stable")
    assert not story.has_proof(2)


@fails_with(COPIED_AS_ZERO)
@pytest.mark.parametrize("source", ["donor", "file"])
def test_a_restart_does_not_hide_a_secret_grant(monkeypatch, source):
    story = grant_in_secret(monkeypatch, "stable")
    story.set_answer("stable")
    if source == "file":
        story.restart(2, 3)
    story.start(1)
    assert not story.has_proof(2 if source == "file" else 1)


@fails_with(MISSING_IS_ZERO)
@pytest.mark.parametrize("source", ["donor", "file"])
def test_a_table_of_the_previous_release_does_not_hide_a_secret_grant(monkeypatch, source):
    story = grant_in_secret(monkeypatch, "stable")
    story.set_answer("stable")
    copy_like_the_previous_release(monkeypatch)
    if source == "file":
        story.restart(2, 3)
    story.start(1)
    assert not story.has_proof(2 if source == "file" else 1)


@pytest.mark.parametrize("fault", ["crash", "stall"])
def test_a_node_that_rejoins_has_the_proof_in_its_first_reply(fault):
    story = Story()
    story.park()
    story.crash(3) if fault == "crash" else story.cluster[3].pause()
    story.until(lambda: story.cluster[2].view.nodes == (1, 2))
    story.cluster.restart(3) if fault == "crash" else story.cluster[3].resume()
    assert story.resume(3)["watermark"] == 0
    assert story.origin(3) == "running"


def test_the_proof_outlasts_a_stop_of_all_nodes():
    story = Story()
    story.park()
    story.restart(1, 2, 3)
    assert story.resume(1)["watermark"] == 0


def test_a_member_that_catches_up_applies_the_change_that_it_has_missed():
    story = Story("delivery")
    story.park()
    story.mute(2)
    operator = story.program(2)
    story.begin(operator, lambda: operator.client.set_space("a", answer="stable"))
    story.until(lambda: story.locks.lockers[2].table.spaces.get("a").options.stable)
    story.cluster.partition([1], [2], [3])
    story.until(lambda: not any(node.view.primary for node in story.cluster))
    story.cluster.network.drop = None
    story.cluster.heal()
    story.until(lambda: story.locks.lockers[3].replica.catch_up_receiver)
    assert story.resume(3)["watermark"] >= story.held.fence


def test_a_lock_that_is_granted_after_the_change_has_the_proof():
    story = Story("delivery")
    story.set_answer("stable")
    story.park()
    assert story.has_proof(2)


def test_a_lock_that_is_granted_after_a_transfer_from_the_previous_release_has_the_proof(monkeypatch):
    story = Story()
    copy_like_the_previous_release(monkeypatch)
    story.restart(3)
    story.park()
    assert story.has_proof(3)


def test_other_changes_and_other_lockspaces_leave_the_watermark_alone():
    story = Story()
    story.park()
    story.ask(lambda client: client.set_space("a", answer="delivery", lock_delay=LEASE_S))
    story.ask(lambda client: client.set_space("a", answer="stable", lock_delay=0))
    story.set_answer("delivery", "default")
    story.set_answer("stable", "default")
    assert story.resume(2)["watermark"] == 0


def test_a_lockspace_that_is_created_again_begins_at_zero():
    story = Story("delivery")
    story.set_answer("stable")
    story.ask(lambda client: client.release_space("a"))
    story.ask(lambda client: client.create_space("a", answer="stable"))
    story.park()
    assert story.resume(2)["watermark"] == 0


def test_the_options_of_default_at_an_empty_start_are_no_change():
    story = Story()
    story.configure_default(stable=True)
    story.crash(1, 2, 3)
    story.start(1, 2, 3)
    story.park("default")
    assert story.resume(2)["watermark"] == 0


@fails_with(NOT_RAISED)
def test_the_options_of_default_that_a_saved_table_gets_at_a_start_are_a_change():
    story = Story()
    story.park("default")
    story.configure_default(stable=True)
    story.restart(1, 2, 3)
    assert story.resume(2)["watermark"] >= story.held.fence


@fails_with(reverted(lockspace_messages.on_set, "table.highest_token", "table.ring.seq << 32 | 1"))
def test_the_watermark_covers_the_tokens_that_only_the_node_of_a_cached_lock_knows():
    story = Story("delivery")
    program = story.program(1)
    client = story.open(program, "a")
    for _ in range(5):
        held = story.call(program, lambda: client.acquire("r", cache=True))
        story.call(program, held.release)
    held = story.call(program, lambda: client.acquire("r", cache=True))
    story.set_answer("stable")
    assert story.locks.lockers[3].table.spaces.watermark(b"a\0r") >= held.fence


def test_the_reply_to_keep_and_the_push_kept_have_the_watermark(monkeypatch):
    story, pushed = Story(), []
    program, held = story.holder(remote=False, keep=False, space="a")
    reply = story.call(program, lambda: held._session.call("keep", {"h": held._serial, "secret": os.urandom(16)}))
    story.call(program, held.release)
    host = story.locks.lockers[2].host
    push = host.push
    monkeypatch.setattr(host, "push", lambda *args: (args[2] == "kept" and pushed.append(args[3]), push(*args)))
    story.holder(keep=None, space="a", node=2)[0].stop(int(0.6 * LEASE_S * 1e6))
    story.until(lambda: pushed)
    assert [each.get("watermark") for each in (reply, *pushed)] == [0, 0]


# -- views that need not follow the previous primary view


def watermark_covers(desk, node, fence):
    return desk.table(node).spaces.watermark(b"\0x") >= fence


def desk_with_a_lock(policy):
    desk = Desk(policy=policy)
    assert "code" not in desk.call(1, "dlm", "space_set", space="default", answer="stable")
    fence = desk.lock(1)["fence"]
    assert not watermark_covers(desk, 1, fence)
    return desk, fence


@fails_with(NOT_RAISED_BY_VIEWS, reverted(policy._evaluate, "by_operator=True", "by_operator=False"))
def test_an_override_that_keeps_the_table_raises_the_watermark():
    desk, fence = desk_with_a_lock(policy="majority")
    desk.crash(2, 3)
    core = desk.sim[1].core
    core.own_flags.override_kept = True
    desk.sim[1].reform()
    desk.sim.advance(3)
    assert desk.lock(1, h=2)["code"] == "again"
    assert watermark_covers(desk, 1, fence)


@fails_with(NOT_RAISED_BY_VIEWS, reverted(manual.judge, "by_operator=True", "by_operator=False"))
def test_a_manual_list_raises_the_watermark_only_without_a_majority():
    desk, fence = desk_with_a_lock(policy="manual")
    desk.crash(3)
    desk.set(1, 1, 2)
    assert desk.acting() == {(1, 2)}
    assert not watermark_covers(desk, 1, fence)
    desk.crash(2)
    desk.set(1, 1, off=(2, 3))
    desk.sim.advance(3)
    assert desk.lock(1, h=2)["code"] == "again"
    assert watermark_covers(desk, 1, fence)


@fails_with(NOT_RAISED_BY_VIEWS)
@pytest.mark.parametrize("name", ["two_node", "none"])
def test_every_view_raises_the_watermark_if_two_parts_can_be_primary(name):
    desk = Desk(nodes=2, policy=name)
    desk.call(1, "dlm", "space_set", space="default", answer="stable")
    last_token_of_view = desk.sim[1].view.id.seq << 32 | 0xFFFF_FFFF
    desk.crash(2)
    assert watermark_covers(desk, 1, last_token_of_view)
