"""A bug for each rule against overload.

The bugs that only lower the rate have scripted bursts in ``tests/simulators/locks/swarm/test_overload.py``.
"""

from __future__ import annotations

from dlm.client.session.core.base_session import BaseSession, Window
from dlm.node.service import DlmService
from dlm.table.copies.outbox import Outbox
from tests.lab.mutant import FIRST, Mutant
from vsync.core.core import Core
from vsync.core.overload import Admission

OF_OVERLOAD = (
    # the node
    Mutant("overload: a node takes on every request", "CALM",
        (Admission.must_wait, FIRST, "return False"), needs=lambda plan: not plan.overload.has_window),
    Mutant("overload: the allowance never shrinks", "CALM",
        (Admission.visit, "max(min(fits, most), LEAST)", "max(min(fits, most), self.allowance)")),
    Mutant("overload: the allowance may fall to zero", "FAIR",
        (Admission.visit, "max(min(fits, most), LEAST)", "min(fits, most)"), is_scripted=True),
    Mutant("overload: users do not take turns", "TURNS",
        (Admission.take, "key=self._got.__getitem__", "key=lambda user: -self._got[user]")),
    Mutant("overload: releases count as new work", "EXEMPT",
        (DlmService.new_work, '"watch"):', '"watch", "unlock"):')),
    Mutant("overload: the withdrawal of a multi-lock is no work", "TURNS",
        (DlmService.new_work, ', "unlock_all"):', ",):"), needs=lambda plan: "multi" in plan.overload.calls),
    Mutant("overload: a KEEP counts as new work", "EXEMPT",
        (DlmService.new_work, '"watch"):', '"watch", "keep"):')),
    Mutant("overload: a release overtakes the requests of its session", "ORDER",
        (Admission.must_wait, "session in self.waiting or ", "")),
    Mutant("overload: the end of a session overtakes its requests", "ORDER",
        (Core._after_requests, "session in self.admission.waiting", "False")),
    Mutant("overload: a stalled ring does not renew the allowance", "PROGRESS",
        (Admission.renew_if_stalled, FIRST, "return")),
    Mutant("overload: the token rests while requests wait for it", "PROGRESS",
        (Core._call_token, FIRST, "return"), is_scripted=True),
    Mutant("overload: the outbox is not paced", "CALM",
        (Outbox.flush, FIRST, "self.is_paced = False"), is_scripted=True),
    # the library
    Mutant("overload: the window is unlimited", "RELEASE",
        (Window.has_room, FIRST, "return True")),
    Mutant("overload: the node always offers the largest window", "PROGRESS",
        (Admission.window, FIRST, "return MOST_WINDOW"), is_scripted=True),
    Mutant("overload: the window sends the newest request first", "ORDER",
        (Window._take, "[False]", "[True]")),
    Mutant("overload: an unsent request is not withdrawn", "UNSENT",
        (Window.withdraw, FIRST, "return False")),
    Mutant("overload: an unsent try counts as taken", "UNSENT",
        (BaseSession.outcome, "self._unread(name, deadline, refusals.UNREAD)",
            "refusals.too_late(name, deadline.timeout)"), is_scripted=True),
    Mutant("overload: waiters for a holder keep the window closed", "WAITERS",
        (Window._ask, FIRST, "if self._channel.unanswered() >= 100: return")),
)  # fmt: skip
