"""Bugs on purpose in the rules for stored facts (``vsync.store``)."""

from __future__ import annotations

from dlm.node.facts import Counts, Storing, room
from dlm.node.locks import deferred_replies
from dlm.node.operators.fact_installs import FactInstalls
from dlm.node.transitions import Transitions
from dlm.recipes.once import Attempt
from dlm.table.copies import surviving_state
from dlm.table.copies.keep_time import KeepTime
from dlm.table.facts import Facts, installation, lineage
from tests.lab.mutant import FIRST, Mutant, episodes
from vsync.runtime.storage.store_file import StoreFile
from vsync.store import copies
from vsync.store.store import Store

MUTANTS = (
    # rule 1
    Mutant("a position is reported before its write is synced", "FACT-FALSE",
        (Store.write, "if not self.has_disk:",
            "self._reports[self._host.me.node] = stamp.position; self.view and self._count()\n"
            "    if not self.has_disk:")),
    # rule 2
    Mutant("one disk confirms a fact", "FACT-LOST",
        (copies.is_quorum, FIRST, "return True")),
    # rule 3
    Mutant("a fact from one copy is told before it is stored again", "FACT-LOST",
        (Facts.arrived, "self.base = self.last = position", "self.last = position")),
    # rule 4
    Mutant("the copy with the highest position continues, whatever its view", "FACT-LOST",
        (copies.choose, "max(stamps.values(), default=EMPTY)",
            "max(stamps.values(), default=EMPTY, key=lambda stamp: stamp.position)"),
        needs=episodes("split_disks")),
    Mutant("facts continue without a quorum of copies", "FACT-LOST",
        (copies._have_all_changes, FIRST, "return True"), needs=episodes("lose")),
    Mutant("last_man_standing takes a majority of old copies", "FACT-LOST",
        (copies._have_all_changes, "if not any(", "if True or not any("), needs=episodes("shrink")),
    # rule 5
    Mutant("a copy of the facts proves that no lock needs a recovery", "FACT-RECOVERY",
        (surviving_state.empty_view, "if had_table", "if False"), needs=episodes("abandon")),
    Mutant("stored facts count as a saved table", "GRANT-Q2",
        (KeepTime._wait_in, "if decision.with_table:", "if decision.sources:"), is_scripted=True),
    # rule 6
    Mutant("votes change before the facts are stored", "FACT-LOST",
        (Store.allows_votes, FIRST, "return True"), is_scripted=True),
    Mutant("a refused RESUME proves that a fact was written", "FACT-LOST",
        (deferred_replies._why_no_proof, FIRST, "return ''"), is_scripted=True),
    Mutant("all nodes with the highest stamp build the table", "TABLE",
        (Transitions._start_over, FIRST,
            "me, facts = self._node.replica.me, decision.facts\n"
            "    said = {node: e.announcements.get(self._node.store.key) for node, e in view.entries.items()}\n"
            "    if facts.source and said[me] == said[facts.source]:\n"
            "        decision = ViewDecision(displaced=decision.displaced, facts=facts._replace(source=me))"),
        needs=episodes("strand")),
    # failing disks, and lineages
    Mutant("facts are written after a failed sync without a merge of the log", "FACT-LOST",
        (StoreFile._after_failure, "self._log_may_have_gap |=", "_ ="), needs=episodes("drop_pages")),
    Mutant("a loss of the facts begins no lineage", "FACT-KEPT",
        (lineage.record_loss, "if doubt and not older_members(view, RECORDS_LINEAGE):", "if False:"),
        needs=episodes("diverge")),
    Mutant("a returning node overwrites facts that a recovery has not seen", "FACT-KEPT",
        (lineage.has_diverged, FIRST, "return False"), needs=episodes("diverge")),
    Mutant("a corrupt file of facts is deleted after a loss that the node has missed", "FACT-KEPT",
        (Storing._write, "lineage_of(facts.rows).ring", "0"), is_scripted=True),
    Mutant("a majority replaces recovered facts without a doubt", "FACT-LOST",
        (lineage.overtakes, FIRST, "return False"), needs=episodes("overtake")),
    # counters and the quota
    Mutant("an addition is called void before its new view is stored", "FACT-INVENTED",
        (Counts.outcome, "if asked.adds and ", "if False and "), is_scripted=True),
    Mutant("a user has room for any number of facts", "FACT-QUOTA",
        (room, FIRST, "return NO_QUOTA"), needs=lambda plan: plan.quota > 0 and "job" in plan.calls),
    # time zones
    Mutant("a change of the zone repeats the recorded day", "FACT-LOST",
        (Attempt._is_due, "if recorded.number_of(last_run) >=", "if False and 0 >="),
        needs=lambda plan: "job" in plan.calls),
    # INSTALL
    Mutant("a locked value is replaced", "FACT-LOST",
        (installation._put_pin, " or any(who != PIN for who in resource.locks)", ""),
        needs=lambda plan: "install" in plan.calls),
    Mutant("an installation is confirmed before it is stored", "FACT-LOST",
        (FactInstalls.outcome, 'stored(*asked, {"refused"', 'stable(*asked, {"refused"'), is_scripted=True),
    Mutant("an installation is called void before its new view is stored", "FACT-INVENTED",
        (FactInstalls.outcome, "self._replica.table.facts.await_view()", "0"), is_scripted=True),
    Mutant("a repeated installation undoes later changes", "FACT-LOST",
        (installation.on_install, "if install.is_repeat and", "if False and"), is_scripted=True),
    Mutant("an installation counts in a later view", "TABLE",
        (installation.on_install, "!= table.ring:", "is None:"), is_scripted=True),
    Mutant("an installation is sent to a member of the last release", "TABLE",
        (FactInstalls._why_not_now, "older_members(view, INSTALLS_FACTS)", "()"), is_scripted=True),
)  # fmt: skip
