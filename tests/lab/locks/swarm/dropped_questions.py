"""A node that is too busy drops a QUESTION, and the asking node then waits for ``PATIENCE_US``.

Tiny budgets cause this in a calm cluster, and the wait can be longer than the time that EVS-E26 allows. So a drop
counts as a fault, which ends when the asking node gives up. An answer that is missing for another reason does not.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from dlm.node.inspection import questions
from dlm.node.inspection.questions import PATIENCE_US, Question
from dlm.node.service import DlmService
from dlm.table import bodies
from tests.lab.ring.simulator.cluster import SimCluster
from vsync.service import Host
from vsync.types.views import Member


class DroppedQuestions:
    """The QUESTIONs that were dropped because of ``STALE_US`` or ``ASKED_BYTES``."""

    def __init__(self, cluster: SimCluster, lockers: Mapping[int, DlmService]) -> None:
        self._cluster, self._lockers = cluster, lockers
        self._until: dict[tuple[int, int, int], int] = {}  # by asking node, ticket and asked node

    def watch(self, node: int, locker: DlmService) -> None:
        """Note what this lock manager drops."""
        attach = locker.attach

        def watched_attach(host: Host, now: int) -> None:
            attach(host, now)  # this makes ``locker.questions``
            self._watch_drops(node, locker)

        vars(locker).update(attach=watched_attach)

    def _watch_drops(self, node: int, locker: DlmService) -> None:
        own = locker.questions
        queue_answer, answer = own._queue_answer, own._answer

        def note(origin: Member, asked: bodies.Question) -> None:
            self._until[origin.node, asked.ticket, node] = self._cluster.scheduler.now + PATIENCE_US

        def watched_queue(origin: Member, asked: bodies.Question) -> None:
            if own._asked_bytes[origin.node] >= questions.ASKED_BYTES:
                note(origin, asked)
            queue_answer(origin, asked)

        def watched_answer(
            question: Question, origin: Member, asked: bodies.Question, keys: bytes
        ) -> Iterator[int]:
            if locker.replica.now - question.began >= questions.STALE_US:
                note(origin, asked)
            yield from answer(question, origin, asked, keys)

        vars(own).update(_queue_answer=watched_queue, _answer=watched_answer)

    def is_awaited(self) -> bool:
        """True while a node waits for the answer to one of them, and its patience cannot have ended yet."""
        return any(
            each.ticket == ticket and asked in each.awaited
            for (asking, ticket, asked), until in self._until.items()
            if self._cluster.scheduler.now < until
            for each in self._lockers[asking].questions.turns.begun
        )
