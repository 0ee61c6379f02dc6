"""Bugs on purpose in the rules for replicated states."""

from __future__ import annotations

from tests.lab.mutant import FIRST, Mutant, episodes
from tests.lab.ring.states.plan import Plan
from vsync.backup import replacing
from vsync.backup.node_copy import NodeCopy
from vsync.core.core import Core
from vsync.recovery import ranking
from vsync.replicas.applier import Applier
from vsync.replicas.member import Feed
from vsync.replicas.own_calls import Outbox
from vsync.replicas.replay import OldBatches
from vsync.runtime.storage import reserve
from vsync.runtime.storage.store_file import StoreFile
from vsync.services import snapshots
from vsync.services.states import start
from vsync.services.states.catalog import Catalog
from vsync.services.states.catch_up import CatchUp
from vsync.services.states.excerpts import Excerpt
from vsync.services.states.extents import Extent
from vsync.services.states.log import Log
from vsync.services.states.own_copy import OwnCopy
from vsync.services.states.quotas import Quotas
from vsync.services.states.reads import Reads
from vsync.store import copies, lineage
from vsync.store.store import Store


def _has_forgotten_writers(plan: Plan) -> bool:
    keeps_few = "vsync.services.states.catalog.WRITERS_KEPT" in plan.budgets
    return keeps_few and "pause" in plan.episodes


def _has_small_buffer(plan: Plan) -> bool:
    return "vsync.services.states.log.EARLY_BYTES" in plan.budgets


#: A mutant counts only if it breaks the rule that it names, and not because it makes something hang or raise.
MUTANTS = (
    Mutant("states: one disk confirms a write", "STATE-ORDER",
        (Store._count, "self.is_quorum(", "bool("), needs=episodes("split_disks")),
    Mutant("states: programs see entries before they are confirmed", "STATE-ORDER",
        (Log._apply, "self._actions.append((position, size, action))",
            "self._actions.appendleft((0, size, action)); self._release()"), needs=episodes("split_disks")),
    Mutant("states: the copy with the highest position continues", "STATE-ORDER",
        (start.start_of, "best = newest_usable(view, key)", "best = max(stamps.values(), key=lambda x: x[1])"),
        needs=episodes("split_disks")),
    Mutant("states: a view continues without a quorum of copies", "STATE-ORDER",
        (copies._have_all_changes, FIRST, "return True"), needs=episodes("blank")),
    Mutant("states: last_man_standing takes a majority of old copies", "STATE-STALE",
        (copies._have_all_changes, "if not any(", "if True or not any("), needs=episodes("shrink")),
    Mutant("states: a blank disk counts beside an older copy", "STATE-ORDER",
        (copies.choose, " <= best.view", ""), is_scripted=True),
    Mutant("states: a start without proof is not recorded", "STATE-EMPTY",
        (Catalog.begin_view, FIRST, "doubt = ''"), needs=episodes("reform")),
    Mutant("states: a name that may have been lost begins empty", "STATE-EMPTY",
        (Catalog.why_lost, "else self.doubt", "else ''"), needs=episodes("reform")),
    Mutant("states: a returning node overwrites writes that a recovery has not seen", "STATE-KEPT",
        (lineage.diverged_from, FIRST, "return 0"), is_scripted=True),
    Mutant("states: a file that was set aside is deleted after a loss", "STATE-KEPT",
        (Core.has_replaced, "return ring >= max(", "return 0 <= max("), is_scripted=True),
    Mutant("states: votes change before the states are stored", "STATE-STALE",
        (Store.allows_votes, FIRST, "return True"), needs=episodes("outvote")),
    Mutant("states: a node is ready without its copy", "STATE-OUTDATED",
        (Store.attach, "copy.stamp, copy.is_new", "copy.stamp or Stamp((0, 0), 0), copy.is_new"),
        needs=episodes("renew_disks")),
    Mutant("states: rows are stored while blocks are missing", "STATE-COPY",
        (OwnCopy.write, "not blocks.missing and ", "")),
    Mutant("states: a view continues with a draft", "STATE-COPY",
        (OwnCopy.drop_draft, "self.take_row(key, row)", "pass"), is_scripted=True),
    Mutant("states: a node that catches up keeps the blocks that the others have removed", "STATE-COPY",
        (Excerpt.changes_to, "in self._blocks_beyond(other)", "in ()")),
    Mutant("states: a node that catches up skips the messages between the rows and its buffer", "STATE-COPY",
        (CatchUp._run, "if self._position < self._least():", "if False:"), needs=_has_small_buffer),
    Mutant("states: a read asks no other node", "STATE-STALE",
        (Reads._count, "if not self._store.is_quorum(frozenset(self._answers)):", "if False:")),
    Mutant("states: a read does not wait for the position that a quorum names", "STATE-STALE",
        (Reads._count, "max(1, *self._answers.values())", "1")),
    Mutant("states: a repeated batch is stored again", "STATE-ONCE",
        (Catalog._write, "and serial <= last[0]", "and False"), needs=episodes("overtake")),
    Mutant("states: the batch of a forgotten writer is stored again", "STATE-ONCE",
        (Catalog._write, "seen < state.forgotten", "False")),
    Mutant("states: a forgotten writer repeats a batch that a checkpoint has", "STATE-ONCE",
        (Outbox.on_load, 'plan["forgotten"] > batch.seen', "False"), needs=_has_forgotten_writers),
    Mutant("states: a refusal is final although an earlier attempt may count", "STATE-ONCE",
        (Outbox._refuse, "if batch.forms:", "if False:"), needs=episodes("overtake")),
    Mutant("states: a checkpoint frees the log of the previous one", "STATE-ERROR",
        (Catalog._seal, "up_to=previous.base", "up_to=base")),
    Mutant("states: a success is confirmed without a verdict", "STATE-RESULT",
        (Applier.is_settled, FIRST, "return index <= self.index"), needs=episodes("dispute")),
    Mutant("states: a write follows a failed sync without a merge of the log", "STATE-STALE",
        (StoreFile._after_failure, "self._log_may_have_gap |=", "_ ="), needs=episodes("drop_pages")),
    Mutant("states: a start trusts the log of the previous process", "STATE-STALE",
        (StoreFile.__init__, "self._log_may_have_gap = True", "self._log_may_have_gap = False"),
        needs=episodes("drop_pages")),
    Mutant("states: the reserve is never released", "STATE-FULL",
        (reserve.release_after, "(directory / FILE).unlink()", "pass"), needs=episodes("hoard")),
    Mutant("states: a disk that is short of room refuses removals", "STATE-FULL",
        (Quotas.check_disks, FIRST, "makes_room = False"), needs=episodes("hoard")),
    Mutant("states: no checkpoint follows a large removal", "STATE-FULL",
        (Quotas.save_hint, FIRST, "shrinks = False"), needs=episodes("hoard")),
    Mutant("states: a backup without a quorum claims to be confirmed", "STATE-BACKUP",
        (NodeCopy._snapshot, 'self.own_copy = reply["obstacle"]', "pass"), needs=episodes("rescue")),
    Mutant("states: a backup has writes before they are confirmed", "STATE-ORDER",
        (snapshots._Read.advance, FIRST, "return _take(self._host, self._states, self._store)"),
        needs=episodes("rescue")),
    Mutant("states: a backup during a loss claims to be confirmed", "STATE-BACKUP",
        (NodeCopy._loss, FIRST, "return ''"), needs=episodes("rescue")),
    Mutant("states: a backup replaces one from before a loss", "STATE-KEPT",
        (replacing._why_precious, "node.last_loss > earlier.ring", "False"), needs=episodes("rescue")),
    Mutant("states: a recovery prefers the disks", "STATE-CHOICE",
        (ranking._covers, FIRST, "return source.kind == 'disks'"), needs=episodes("rescue")),
    Mutant("states: a recovery counts the unconfirmed entries of a disk", "STATE-CHOICE",
        (Extent.includes, FIRST, "return other.last <= self.last"), needs=episodes("rescue")),
    Mutant("states: unconfirmed entries beat the copy of a member", "STATE-CHOICE",
        (Feed._take, "if entry[1]:", "if self.batches.clear():"), is_scripted=True),
    Mutant("states: the log is new at a start", "STATE-REPLAY",
        (OldBatches.on_load, "if self._generation is None:", "if False:")),
    Mutant("states: the log is new after a resume", "STATE-REPLAY",
        (OldBatches.add, " or serial <= known", ""), is_scripted=True),
)  # fmt: skip
