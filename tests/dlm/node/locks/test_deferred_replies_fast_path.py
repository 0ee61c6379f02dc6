"""``nothing_waits`` lets no reply pass that ``stable_after`` and ``why_deferred`` would hold back."""

from random import Random
from types import SimpleNamespace

from dlm.node.locks.deferred_replies import nothing_waits, stable_after, why_deferred
from dlm.node.locks.handles import Handle, Request
from dlm.protocol.modes import EX, NONE, PR, VALBLK
from dlm.table.grants.lock import GRANTED, Effect, EffectKind
from dlm.table.lockspace_options import PLAIN
from dlm.table.messages import Kind
from tests.mutation import fails_with, reverted

KEY = b"\0name"
NOW, STABLE = 100, 10
CONDITIONS = {
    "not replica.may_reply": "False",
    "replica.paused": "False",
    "lease.grace_until <= ": "",
    " < lease.deadline": "",
    "table.spaces.last_change > replica.replay_log.stable": "False",
    "not replica.is_stored(table.facts.last)": "False",
    "table.failures.all": "False",
    "table.history.written": "False",
    "replica.former_holders.waits": "False",
}


class Watched:
    """Records which attributes are read, at any depth."""

    def __init__(self, state, reads, path=""):
        self._state, self._reads, self._path = state, reads, path

    def __getattr__(self, name):
        value, path = getattr(self._state, name), self._path + name
        self._reads.add(path)
        return Watched(value, self._reads, path + ".") if isinstance(value, SimpleNamespace) else value


def draw_replica(rng):
    """Each obstacle is present or absent by the smallest margin, and concerns every name."""

    def seldom():
        return rng.random() < 0.15

    changed_at, stored_at = STABLE + seldom(), STABLE + seldom()
    table = SimpleNamespace(
        applied=STABLE + 1,
        own=lambda key: None,
        spaces=SimpleNamespace(
            last_change=changed_at, changed_at=lambda key: changed_at, options=lambda key: PLAIN
        ),
        facts=SimpleNamespace(last=stored_at, confirmed=STABLE, needed=lambda key: stored_at),
        failures=SimpleNamespace(all=seldom(), affects=lambda key: True),
        history=SimpleNamespace(written={KEY: STABLE + 1} if seldom() else {}),
    )
    return SimpleNamespace(
        now=NOW,
        may_reply=not seldom(),
        paused=seldom(),
        lease=SimpleNamespace(grace_until=NOW + seldom(), deadline=NOW + 1 - seldom()),
        replay_log=SimpleNamespace(stable=STABLE),
        former_holders=SimpleNamespace(waits=seldom(), may_hold=lambda key: True),
        is_stored=lambda position: position <= STABLE,
        table=table,
    )


def reasons(replica):
    """Return why grants, conversions and refusals wait. A RESUME has a ticket, so it never takes the fast path."""
    found = set()
    for held, asked in (NONE, EX), (PR, EX), (EX, PR):
        for what in GRANTED, EffectKind.REFUSED:
            handle = Handle(
                1, 1, KEY, Request(Kind.LOCK if held == NONE else Kind.CONVERT, 1, asked, VALBLK, None, False, 0)
            )
            effect = Effect(what, (1, 1, 1), mode=asked, value=b"")
            handle.mode = held
            handle.after = stable_after(replica, handle, effect)
            found.add(why_deferred(replica, handle, effect))
    return found - {""}


@fails_with(*(reverted(nothing_waits, old, new) for old, new in CONDITIONS.items()))
def test_both_paths_agree_whether_a_reply_can_wait():
    for seed in range(500):
        replica = draw_replica(Random(seed))
        assert nothing_waits(replica) == (not reasons(replica)), seed


@fails_with(reverted(nothing_waits, " or replica.paused", ""))
def test_the_fast_path_reads_all_that_the_general_path_reads():
    """This finds a new reason to wait, even if no seed makes it true."""
    calm = next(each for each in map(draw_replica, map(Random, range(100))) if not reasons(each))
    fast, general = set(), set()
    assert nothing_waits(Watched(calm, fast))
    reasons(Watched(calm, general))
    # The first matters only after a write, the caller checks the second, and ``is_stored`` reads the third.
    assert general - fast == {"table.applied", "table.spaces.options", "table.facts.confirmed"}
