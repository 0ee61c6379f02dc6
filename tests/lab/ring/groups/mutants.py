"""Bugs on purpose in process groups and replicated state, one or more for each rule. Do the seeds find them?

python -m tests.lab.ring.groups.mutants                  each with the seed that is known to find it
python -m tests.lab.ring.groups.mutants --seeds 1..200   how many of these seeds find each
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

from tests.lab.ring.groups.seeds import run_seed
from tests.lab.ring.mutants import FIRST, Mutant
from tests.lab.ring.tools.mutant_rates import print_rates
from vsync.replication.applier import Applier
from vsync.replication.copy import Copy
from vsync.replication.driver.flows import Driver
from vsync.replication.entries import Entries
from vsync.replication.handover import Handover
from vsync.replication.outbox import Outbox
from vsync.replication.recovery import Recovery
from vsync.services.groups.backlog import Backlog
from vsync.services.groups.epochs import Epochs
from vsync.services.groups.last_claims import Claims
from vsync.services.groups.merge import Merge
from vsync.services.groups.restarts import Restarts
from vsync.services.groups.service import GroupService
from vsync.services.groups.stream import Stream
from vsync.services.groups.table import Table

MUTANTS = (
    Mutant("parts give their transitional views one id", "CPG-G1",
        (Stream._transitional, "-{min(nodes)}", "")),
    Mutant("a message overtakes deferred work", "CPG-G2",
        (Backlog.add, ".append((job, size))", ".insert(1, (job, size))")),
    Mutant("a member that leaves is said to have died", "CPG-G3",
        (Stream._leave, '"leave"', '"procdown"')),
    Mutant("strangers are heard during a merge", "CPG-G4",
        (Stream.deliver, "if self.merge is None:", "if self.merge is None or group:"),
        (Table.hand_out, "group.lost.get(key)", "group.lost.get(key, Process(*key, '', 0))")),
    Mutant("only those are lost that the regular view lacks", "CPG-VS",
        (Stream._transitional, "self.ring, nodes)", "self.ring, view.entries)")),
    Mutant("messages do not wait for a merge", "CPG-MERGE",
        (Stream.deliver, "if self.merge is None:", "if self.merge is None or group:")),
    Mutant("nodes from one ring are one part, whatever has become of its merge", "CPG-MERGE",
        (Merge.parts, FIRST, """parts = {self.view.entries[n].old_ring: h.part for n, h in self.headings.items()}
    return sorted(parts.values(), key=lambda part: part.nodes)""")),
    Mutant("a transitional view is as primary as the rings around it", "CPG-PRIMARY",
        (Stream._transitional, "evaluate(own).primary", "True")),
    Mutant("a send is confirmed in a minority", "CPG-SAFE",
        (Stream._answer, "send.safe and", "False and")),
    Mutant("messages of lost members are dropped", "CPG-SAFE",
        (Table.hand_out, " or group.lost.get(key)", "")),
    Mutant("writes behind a transitional view are confirmed", "DICT-ORDER",
        (Copy.follow, "if self._transitional", "if False")),
    Mutant("writes behind a transitional view are dropped", "DICT-ORDER",
        (Copy._begin, "self._tail = self._tail[:shared]", "self._tail = []"),
        (Copy.claim_data, "self._marks()[-1]", "self._marks()[0]")),
    Mutant("a write counts in any ring", "DICT-ORDER",
        (Copy.follow, ' and event.seq.partition(":")[0] == self.ring', "")),
    Mutant("writes that came with a transfer are sent again", "DICT-ONCE",
        (Copy.own_results, FIRST, "return []")),
    Mutant("any copy may go on", "DICT-ORDER",
        (Epochs.claim, "newest.ring <= held.ring and", "(held != NO_EPOCH or newest == NO_EPOCH) and")),
    Mutant("members out of sight count as ended", "DICT-KEPT",
        (Epochs.keep_only, "record.absent |=", "_ =")),
    Mutant("a state that is loaded lacks an entry", "DICT-EQUAL",
        (Entries.load, "msgpack.Unpacker(BytesIO(state))", "list(msgpack.Unpacker(BytesIO(state)))[1:]")),
    Mutant("a member hands over to one that is closing, too", "DICT-HANDOVER",
        (Handover.result, "if not staying:",
            "if not staying or any(peer.status and peer.status.seen is None for peer in link.peers.others()):")),
    Mutant("a write that raises is not compared", "DICT-DIVERGED",
        (Applier._execute, "if raised or self", "if self")),
    Mutant("a success is confirmed without a verdict", "DICT-DIVERGED",
        (Applier._lacks_verdict, FIRST, "return False")),
    Mutant("a write that was given up is sent again", "DICT-ONCE",
        (Outbox.due, " if not call.given_up]", "]")),
    Mutant("a returning copy claims without a proof", "DICT-ORDER",
        (Recovery._has_seen, FIRST, "return self._copy.interrupted")),
    Mutant("only nodes that expect a replica store a later epoch, and the others vouch anyway", "DICT-ORDER",
        (Restarts._store_for_crash, FIRST, "if not self._expected(): return"),
        (Claims.last, "END_OF_RING", "0")),
    Mutant("a node that has lost its file vouches for a ring", "DICT-ORDER",
        (Claims.last, "END_OF_RING", "0")),
    Mutant("a later epoch is not synced", "DICT-ORDER",
        (Restarts._store_for_crash, FIRST, "sync = not sync")),
    Mutant("a write does not wait until its epoch is synced", "DICT-ORDER",
        (GroupService._request_sends, "if is_too_early or", "if")),
    Mutant("a copy continues that resume has given up", "DICT-KEPT",
        (Epochs._doubt_revived, "self.bars_given_up", "False")),
    Mutant("a returning copy counts for nothing", "DICT-PLANNED",
        (Recovery._proven_claim, FIRST, 'if self._copy.interrupted: return b""')),
    Mutant("the copies of a node count as ended when it begins to stop", "DICT-PLANNED",
        (Epochs.farewell, "self._farewells[node] = set(staying)",
            "for each in self.records.values(): each.keepers = {key for key in each.keepers if key[0] != node}\n"
            "    self._tidy()")),
    Mutant("close waits for the submitted writes for a fixed time", "DICT-FINISH",
        (Driver._finish_writes, "lambda: calls.member.progress", "int")),
    Mutant("a replica whose task is cancelled leaves without a handover", "DICT-HANDOVER",
        (Driver.run, "if self._was_cancelled:", "if True:")),
    Mutant("a copy does not record the version of a write", "DICT-VERSION",
        (Copy._apply, "self.versions.of_state = batch.version", "pass")),
    Mutant("a transfer does not pass on the version of the state", "DICT-VERSION",
        (Copy.load, "self.versions.of_state = version", "pass")),
    Mutant("an older member applies a write that its join has overtaken", "DICT-VERSION",
        (Copy._apply, "self.versions.require(batch.version)", "pass")),
    Mutant("abandoned calls are dropped only from the head of the queue", "DICT-QUEUE",
        (Outbox.drop_given_up, FIRST, """while self.waiting and self.waiting[0].given_up: self.waiting.popleft()
    return""")),
)  # fmt: skip


def broken_rule(index: int, seed: int) -> str:
    """Return the rule that this seed breaks because of ``MUTANTS[index]``; else empty."""
    with MUTANTS[index].alive():
        rule = run_seed(seed).rule
    return rule if rule and not run_seed(seed).rule else ""


def main(argv: Sequence[str] | None = None) -> int:
    """Print which seeds find each mutant. Return 0 if all were found."""
    return print_rates("tests.lab.ring.groups.mutants", __doc__, argv, MUTANTS, broken_rule, 0)


if __name__ == "__main__":
    sys.exit(main())
