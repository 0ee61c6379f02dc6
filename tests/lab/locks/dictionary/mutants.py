"""Bugs on purpose in the commits, the guards and the watches of the dictionary."""

from __future__ import annotations

from dlm.client.guard import Guard
from tests.lab.locks.dictionary.plan import Plan
from tests.lab.mutant import FIRST, Mutant, episodes
from vsync.replicas.base_dictionary import DictFlows
from vsync.replicas.claims import Claims
from vsync.replicas.driver.flows import Driver
from vsync.replicas.entries import Entries
from vsync.replicas.key_index import KeyIndex
from vsync.replicas.own_calls import Outbox
from vsync.replicas.subscriptions import Subscription


def _has_fallen_tokens(plan: Plan) -> bool:
    return "plant" in plan.mishaps


MUTANTS = (
    Mutant("dictionary: a commit ignores that a key must be absent", "DICT-COMMIT",
        (Entries._apply_bulk, "for key, packed in expected", "for key, packed in expected if packed")),
    Mutant("dictionary: an unknown outcome looks like a failure", "DICT-COMMIT",
        (Driver.decide, "if not call.may_count:", "if True:")),
    Mutant("dictionary: modify is repeated after an unknown outcome", "DICT-COMMIT",
        (DictFlows._modify, "if await self._decide(write, rest()):\n            return new",
            "with suppress(ResultLost):\n            if await self._decide(write, rest()): return new"),
        needs=episodes("fall_behind")),
    Mutant("dictionary: a prefix ends with its first run of keys", "DICT-READ",
        (KeyIndex.starting_with, "if span.stop < len(run):", "if found:")),
    Mutant("dictionary: a guarded write needs no claim", "DICT-GUARD",
        (Claims.use, "return is_stored", "return True"), needs=episodes("outlast")),
    Mutant("dictionary: the blocks of one holder share their id", "DICT-GUARD",
        (Guard._enter, "self._replica._driver.runtime.new_name()",
            "b'%s %d' % (self._held._parts[0].name, self._held._parts[0].fence)"), needs=episodes("outlast")),
    Mutant("dictionary: the lock is not checked after the claim", "DICT-GUARD",
        (Guard._enter, "self._held.check()", "pass"), needs=episodes("outlast")),
    Mutant("dictionary: a claim counts after a recovery", "DICT-GUARD",
        (Outbox._take, "if call.generation and", "if False and"), needs=episodes("recover")),
    Mutant("dictionary: a checkpoint has no claims", "DICT-COPY",
        (Entries.save, "if newest.claims else", "if False else")),
    Mutant("dictionary: a token that has fallen is refused forever", "DICT-REFUSED",
        (Claims.claim, " != each.replaces", ""), needs=_has_fallen_tokens),
    Mutant("dictionary: a slow watch misses that a key has returned to its value", "DICT-WATCH",
        (Subscription.add, "batch.new.pop(key, None)", "pass")),
    Mutant("dictionary: a watch gets only a part of a write", "DICT-WATCH",
        (Subscription.add, FIRST, "keys = list(keys)[:2]")),
    Mutant("dictionary: a watch misses the differences of a checkpoint", "DICT-WATCH",
        (Entries.publish, "self.claims = self.staged.claims",
            "self.claims, self._packed = self.staged.claims, self.staged._packed"), needs=episodes("fall_behind")),
)  # fmt: skip
