"""Bugs on purpose in process groups, one or more for each rule."""

from __future__ import annotations

from tests.lab.mutant import FIRST, Mutant
from vsync.services.groups.deferred_work import Backlog
from vsync.services.groups.stream import Merge, Stream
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
)  # fmt: skip
