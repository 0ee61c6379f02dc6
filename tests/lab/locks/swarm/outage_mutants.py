"""A bug for each rule of suspended and overdue locks."""

from __future__ import annotations

from dlm.client.session.any_handle import AnyHandle
from dlm.client.session.core import states
from dlm.client.session.core.kept import Kept
from dlm.client.session.core.lock_record import Record
from dlm.client.session.handle import LockHandle
from dlm.client.session.keeping import keeps, verdicts
from dlm.client.session.keeping.keeps import Keeps
from dlm.client.session.keeping.moves import Moves
from dlm.client.session.keeping.verdicts import Verdicts
from dlm.node.inspection import listing
from dlm.node.locks.kept_locks import KeptLocks
from dlm.node.locks.operations import Operations
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.operators.breaks import Breaks
from dlm.recipes import once, pins
from dlm.table import lockspace_messages
from dlm.table.copies import saved_table
from dlm.table.copies.state_transfer import Donor
from dlm.table.grants.overdue import Overdue
from dlm.table.lockspaces import Spaces
from tests.lab.mutant import FIRST, Mutant

OF_OUTAGES = (
    # M8 and M27: the library
    Mutant("late: a lock is lost when its time runs out", "UNWANTED",
        (states.resume_until, FIRST, "return 0")),
    Mutant("late: a suspended lock is not resumed", "VERDICT",
        (Kept.needs_resume, FIRST, "if self.awaits_verdict() and self.unlock is None: return False")),
    Mutant("late: check() accepts a suspended lock", "CALL",
        (AnyHandle.check, FIRST, "if self._loss_now() == 'lease': return")),
    Mutant("late: the end of a block does not wait for the verdict", "VERDICT",
        (AnyHandle._wait_at_end_of_block, FIRST, "return")),
    Mutant("late: the end of a block ignores the verdict", "UNBROKEN",
        (AnyHandle._wait_at_end_of_block, FIRST, "return self._abandon()"), is_scripted=True),
    Mutant("late: the record of a job does not wait for the verdict", "VERDICT",
        (pins.write_and_release, "await held._wait_for_verdict(deadline.rest())", "pass")),
    Mutant("late: a lock returns after on_lost", "FORSAKEN",
        (AnyHandle._watch, "self._end_at_suspension()", "pass")),
    Mutant("late: a lock returns after check() has raised outside a block", "FORSAKEN",
        (AnyHandle._require_valid, "record.apply(Event.CHECK_RAISED)", "pass")),
    Mutant("late: check() gives a lock up inside a block", "UNWANTED",
        (AnyHandle._require_valid, "record.holder is not None or ", "")),
    Mutant("late: a lock returns after its handle was dropped", "FORSAKEN",
        (states.is_wanted, " and not was_told", ""),
        (Verdicts.give_up, FIRST, "if record.is_dropped: return")),
    Mutant("late: a lock returns although its name is requested again", "FORSAKEN",
        (Verdicts.make_way, FIRST, "return")),
    Mutant("late: a released lock deadlocks the next request", "DEADLOCK",
        (Moves._recall_requests, FIRST, "return"),
        (Verdicts.may_have_overtaken, FIRST, "return False"), is_scripted=True),
    # M27: what the program has seen
    Mutant("look: a block that last saw its lock invalid succeeds", "UNFINISHED",
        (AnyHandle._release_work, "self._is_doubted and not self.released", "False")),
    Mutant("look: a block that last saw its lock invalid waits for the verdict", "UNFINISHED",
        (AnyHandle._needs_verdict, " and not self._is_doubted", "")),
    Mutant("look: a job that last saw its lock invalid is recorded", "UNFINISHED",
        (once._run, "if held._is_doubted:", "if False:")),
    Mutant("look: a valid look undoes an invalid one", "UNFINISHED",
        (LockHandle._saw_valid, FIRST, "self._record.doubt = False")),
    Mutant("look: wait_valid() does not undo an invalid look", "CALL",
        (AnyHandle._wait_valid, "self._clear_doubt()", "pass")),
    Mutant("look: an inner block ignores an invalid look", "UNFINISHED",
        (AnyHandle._require_finished, "(reason or self._is_doubted)", "reason")),
    Mutant("look: a forgotten handle stays", "FORGOTTEN",
        (states.is_forgotten, FIRST, "return False")),
    Mutant("look: a forgotten handle is lost, but not released", "FORSAKEN",
        (Verdicts._release_if_forgotten, "self.give_up(record, FORGOTTEN)", "record._lose(FORGOTTEN)")),
    Mutant("look: a handle counts as forgotten too early", "HELD",
        (states.is_forgotten, "+ FORGOTTEN_AFTER_US", "+ FORGOTTEN_AFTER_US // 2")),
    Mutant("look: a handle in a block counts as forgotten", "HELD",
        (Verdicts._release_if_forgotten, "record.holder is not None or ", "")),
    Mutant("look: a handle that was seen valid again counts as forgotten", "HELD",
        (Record.apply, "ATTENTION[event][self.attention]", "max(ATTENTION[event][self.attention], self.attention)"),
        (LockHandle._told, " or record.attention is _UNATTENDED", "")),
    Mutant("look: a dropped handle stays if its session has survived", "FORSAKEN",
        (states.reason_to_give_up, "over or FORGOTTEN", "over")),
    Mutant("look: a request through another client gives nothing up", "FORSAKEN",
        (verdicts._starts_over, FIRST, "return False")),
    Mutant("look: any task gives a lock up through another client", "HELD",
        (verdicts._starts_over, " and is_same_caller", ""), is_scripted=True),
    # M23: the watermark
    Mutant("late: a reply counts without proof", "PROOF",
        (states.is_proof, FIRST, "return True")),
    Mutant("late: a lockspace with delivery has a watermark", "PROOF",
        (Spaces.watermark, "not self.options(key).settles", "False"), is_scripted=True),
    Mutant("late: a change to stable does not raise the watermark", "PROOF",
        (lockspace_messages.on_set, "space.watermark = table.highest_token", "pass")),
    Mutant("late: a copy of the table has the watermark 0", "PROOF",
        (Spaces.encode, "space.watermark)", "0)"), is_scripted=True),
    Mutant("late: a joiner gets no watermark", "UNWANTED",
        (Donor.__init__, "with_watermarks=True", "with_watermarks=False")),
    Mutant("late: the watermark is not saved", "UNWANTED",
        (saved_table.table_pieces, "with_watermarks=True", "with_watermarks=False")),
    # M24 and M25: overdue locks
    Mutant("late: an overdue lock expires without a request", "UNWANTED",
        (ParkedLocks._set_overdue, "if lock.kept.move == SEALED or", "if True or")),
    Mutant("late: an overdue lock does not expire for a waiter", "OVERDUE",
        (Overdue.add, "if resource.queued or gate:", "if False:")),
    Mutant("late: an overdue lock stays for ever", "OVERDUE",
        (ParkedLocks._next_expiry, "if not since:", "if True:")),
    Mutant("late: no EXPIRE precedes a try", "OVERDUE",
        (ParkedLocks.make_way, FIRST, "return"), (Operations.repeat_try, FIRST, "return False")),
    Mutant("late: an overdue reader yields to any request", "UNWANTED",
        (Overdue.to_expire, "_YIELDING[mode]", "-1")),
    Mutant("late: an overdue writer or NL lock yields only to conflicting requests", "OVERDUE",
        (Overdue.to_expire, "_YIELDING[mode]", "CONFLICTS[mode]"),
        (Overdue.hinders, "_YIELDING[mode]", "CONFLICTS[mode]"), is_scripted=True),
    Mutant("late: an overdue lock is listed", "OVERDUE",
        (listing.look, "without_overdue(resource, table.waits.overdue)", "resource")),
    Mutant("late: a break leaves an overdue lock", "OVERDUE",
        (Breaks._overdue, FIRST, "return []")),
    Mutant("late: a joiner starts the timers of parked locks again", "OVERDUE",
        (ParkedLocks.adopt, FIRST, "return")),
    # M26: locks with only a ticket
    Mutant("late: a default local lock gets no ticket", "UNWANTED",
        (keeps._wants_ticket, FIRST, "return False")),
    Mutant("late: a lock with only a ticket is valid between two sessions", "GRANT-Q2",
        (states.validity, "    # Without a keep time", "    if over and kept_until is None: return None\n    #"),
        is_scripted=True),
    Mutant("late: a lock with only a ticket is overdue only after a lease", "OVERDUE",
        (ParkedLocks._time_over, "if not lock.kept.keep_ms:", "if False:"),
        (Overdue.add, FIRST, "if since == NOT_TIMED: return"), is_scripted=True),
    Mutant("late: taking a keep time away is two steps", "UNWANTED",
        (KeptLocks._reduce_to_ticket, "view = self._replica.store.view", "self.step_back(handle); view = None"),
        is_scripted=True),
    Mutant("late: a graceful stop gives no keep time to a lock with a ticket", "HELD",
        (Keeps.needs_longer, FIRST, "if not kept.keep_us: return False")),
)  # fmt: skip
