"""Bugs on purpose in the rules for snapshot files. Do the seeds find them?

python -m tests.lab.ring.groups.snapshots.mutants --seeds 1..100   how many of these seeds find each
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

from tests.lab.ring.groups.snapshots.seeds import run_seed
from tests.lab.ring.mutants import FIRST, Mutant
from tests.lab.ring.tools.mutant_rates import print_rates
from vsync.replication.applier import Applier
from vsync.replication.copy import Copy
from vsync.replication.driver.calls import Calls
from vsync.replication.driver.flows import Driver
from vsync.replication.driver.snapshot import Snapshot
from vsync.replication.member import Member
from vsync.replication.recovery import Recovery
from vsync.replication.snapshot.directory import SnapshotDirectory
from vsync.replication.snapshot.file import SnapshotFile
from vsync.replication.snapshot.origin import Origin
from vsync.services.groups.epochs import Epochs
from vsync.services.groups.restarts import Restarts
from vsync.services.groups.service import GroupService

MUTANTS = (
    Mutant("a used snapshot continues", "SNAP-PROOF",
        (Origin.accepts_proof, 'self.verdict != "used" and ', "")),
    Mutant("a snapshot from another cluster continues", "SNAP-PROOF",
        (Origin.accepts_proof, " and is_own_cluster and record_is_complete and nodes_know_epoch",
            " and record_is_complete"),
        (Origin.on_claim, "if is_foreign and", "if False and")),
    Mutant("a snapshot's checksum is not checked", "SNAP-PROOF",
        (SnapshotFile._parse, "checksum.digest() != file.read()", "False")),
    Mutant("a restored copy has no gap", "DICT-ORDER",
        (Copy.restore, "position.has_gap", "False")),
    Mutant("a record that only a stale node has is a proof for a snapshot", "DICT-ORDER",
        (Epochs._doubt_revived, FIRST, "return")),
    Mutant("a snapshot omits the writes that wait for a verdict", "DICT-DIVERGED",
        (Applier.unsettled, "if isinstance(work, Batch)", "if False")),
    Mutant("a member whose snapshot is gone begins an empty state", "SNAP-KEPT",
        (Epochs._on_probe, "record.keepers.add(who)  # even",
            "record.keepers or record.absent or setattr(self.records.pop(group), 'epoch', NO_EPOCH)  # even")),
    Mutant("a killed member's snapshot does not keep the record", "SNAP-KEPT",
        (Restarts.closed, "self._clients.send_soon(", "is_stopping and self._clients.send_soon("),
        (Origin.start_from, "contents.condition is not Condition.MISSING", "contents.position is not None")),
    Mutant("a member writes before its snapshot is marked", "SNAP-MARK",
        (Member._serve, "self.origin.must_mark or ", "")),
    Mutant("the mark of a snapshot is not synced", "SNAP-MARK",
        (SnapshotFile.mark_used, "self._disk.sync(file)", "pass")),
    Mutant("a snapshot is renamed before it is synced", "SNAP-FILE",
        (SnapshotFile._replace, "self._disk.sync(file)", "mark == _GOOD or self._disk.sync(file)")),
    Mutant("a snapshot is deleted to make room for the next", "SNAP-FILE",
        (SnapshotFile.save, FIRST, "self._disk.remove(self.path)")),
    Mutant("a record ends with its last member although there are snapshots", "SNAP-PLANNED",
        (Epochs.hold_file, FIRST, "return")),
    Mutant("a stopping node forgets the snapshots of its members", "SNAP-PLANNED",
        (Restarts.stopped, ", *self._files_in_use()", "")),
    Mutant("nobody waits for the member with the newest snapshot", "SNAP-PLANNED",
        (Restarts.saves, "file_place(file, is_newest)", "file_place(file, False)")),
    Mutant("a member saves before it has seen its own last verdict", "SNAP-PLANNED",
        (Calls.begin_leaving, "LEAVE_S if", "0 if")),
    Mutant("a verdict that follows its sender's leave counts as a write", "SNAP-PLANNED",
        (GroupService._has_left, FIRST, "return False")),
    Mutant("a second request to leave cuts off a member's last events", "SNAP-PLANNED",
        (Calls.leave, "if left is None or", "if True or")),
    Mutant("members wait for a snapshot that a write has outdated", "SNAP-PROMPT",
        (Epochs._end_outdated_files, FIRST, "return")),
    Mutant("members wait for the snapshot of a killed program", "SNAP-PROMPT",
        (Restarts.closed, "if is_stopping else", "if True else")),
    Mutant("a close waits for a quorum before it saves", "SNAP-PROMPT",
        (Driver._should_save_soon, FIRST, "return False")),
    Mutant("a proof ignores a second epoch that the nodes have stored", "DICT-ORDER",
        (Recovery._proven_claim, "max(answer.epoch, answer.last_claim)", "answer.epoch")),
    Mutant("a claim that no primary ring knows outdates all snapshots", "SNAP-PLANNED",
        (Epochs._merge_details, "if is_overruled and", "if False and")),
    Mutant("the place of a snapshot ends with its removed node", "SNAP-PLANNED",
        (Epochs._adopt_files, FIRST, "return")),
    Mutant("a snapshot creates no record at nodes that have lost theirs", "SNAP-KEPT",
        (Epochs._on_probe, "if files and has_had_copy and", "if False and")),
    Mutant("a snapshot from a ring that the nodes have forgotten continues", "SNAP-PROOF",
        (Origin.accepts_proof, " and nodes_know_epoch", "")),
    Mutant("a snapshot has two owners", "SNAP-FILE",
        (SnapshotFile._acquire, "self._disk.lock(", "bool(")),
    Mutant("a program loads its snapshot before it has a proof", "SNAP-PROOF",
        (Recovery._ask, FIRST, "self._copy.is_only_in_file and self._copy._machine.load(self._copy._saved_state)")),
    Mutant("a diverged copy is saved as a snapshot", "SNAP-FILE",
        (Snapshot.finish, "is_intact and not copy.applier.has_diverged", "True")),
    Mutant("a snapshot that cannot be marked stops the writes", "DICT-EQUAL",
        (Snapshot._mark, "self.log(", "self._member.outbox.due = lambda *_: (); self.log(")),
    Mutant("members wait for a snapshot that is back", "SNAP-PROMPT",
        (Epochs._on_probe, FIRST, "former = [key for key in former if key[1] not in FILE_IDS]")),
    Mutant("a member without a snapshot leaves no used one", "SNAP-MARK",
        (SnapshotFile.mark_used, "if self._condition is Condition.MISSING:", "if False:")),
    Mutant("a close waits for a hung member before it saves", "SNAP-PROMPT",
        (Driver._hand_over_timeout, "and is_usual", "and False")),
    Mutant("a worker prefers the oldest snapshot", "SNAP-PLANNED",
        (SnapshotDirectory._ranks, "(stored_at[generation], ", "(-position.length, ")),
    Mutant("a worker never looks for a newer snapshot", "SNAP-PLANNED",
        (Snapshot.patience, FIRST, "return None")),
)  # fmt: skip


def broken_rule(index: int, seed: int) -> str:
    """Return the rule that this seed breaks because of ``MUTANTS[index]``; else empty."""
    with MUTANTS[index].alive():
        rule = run_seed(seed).rule
    return rule if rule and not run_seed(seed).rule else ""


def main(argv: Sequence[str] | None = None) -> int:
    """Print which seeds find each mutant. Return 0 if all were found."""
    return print_rates("tests.lab.ring.groups.snapshots.mutants", __doc__, argv, MUTANTS, broken_rule, 0)


if __name__ == "__main__":
    sys.exit(main())
