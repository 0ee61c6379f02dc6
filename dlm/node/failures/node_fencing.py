"""Node fencing: which member switches a failed node off, and when.

All members know of a failure at one position of the table, and also what has been tried (``failures.tries``), as
every step is an ordered message, FENCE_TRIED. From this and the view each member computes the same *actor*. It runs
its fence agent until it gives up or is gone; then the next member that has an agent for the node takes over, round
and round. No member runs an agent before its claim to the work has come back in the order of a primary view. An
agent is killed when its work has become void: there is another actor, or no primary view, or the node is back. An
actor gives up after ``retries``. From the second round on there is a pause before every attempt, which doubles with
each round.

When an agent ends with exit code 0 the actor sends CLEARED, which tells all members that the node is fenced. A
time-out counts as a failure, since an assumption is no proof.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Any

from dlm.node.failures.fence_agent_config import Agent, gist, unfenced_peers
from dlm.node.locks.replies import Replies
from dlm.table import bodies
from dlm.table.copies.schedule import Stage
from dlm.table.copies.surviving_state import ViewDecision
from dlm.table.copies.table_copy import Replica
from dlm.table.failures import EVERYWHERE
from dlm.table.lockspace_options import FENCING
from dlm.table.messages import Kind
from dlm.table.node_fencing import FenceAttempt, fencer_of, last_attempt
from dlm.types.status import FencingRow
from vsync.types.views import Member

SECOND = 1_000_000
RETRY_US = SECOND  #: between two attempts of an actor
PAUSE_US = 5 * SECOND  #: before an attempt in the second round; doubles with each
MAX_PAUSE_US = 300 * SECOND
#: A node that has been absent since the whole cluster started has this long to join before it is fenced.
STARTUP_US = 30 * SECOND


class Step(Enum):
    """How far this node is with a failure that is its work."""

    CLAIM = "claims the work"
    WAIT = "waits"
    RUN = "runs the agent"
    PASS = "gives the work up"


@dataclass(slots=True, eq=False)
class Job:
    """A failure that is this node's work."""

    attempts: int  #: that have failed
    step: Step = Step.CLAIM
    due: int = 0  #: of the next one
    ticket: int = 0  #: of the running program


class Fencing:
    """The fencing of one node's service: its agents, and its work. ``jobs`` are by the life that failed."""

    def __init__(self, replica: Replica, replies: Replies, agents: Mapping[int, Agent]) -> None:
        self.agents = dict(agents)
        self.jobs: dict[Member, Job] = {}
        self._replica = replica
        self._replies = replies
        self._host = replica.host
        self._me = replica.me
        self._order: dict[int, tuple[int, ...]] = {}  #: by node: those with an agent for it, who first of all
        self._not_started: set[int] = set()  #: the nodes that have been absent since a saved table was loaded
        self._leaving = False
        self._ticket = 0
        self._running: dict[int, Member] = {}  #: by ticket
        self._fenced: dict[Member, bool] = {}  #: by agents here, and not cleared yet; whether that was said
        self._asked: list[tuple[int, int, Member]] = []  #: (session, request, whom) of operators who said so
        self._checks: dict[int, tuple[int, int, int]] = {}  #: by ticket: (session, request, node)
        replica.schedule.add(Stage.LOCKS, replica, "table.failures.all", self.next_deadline)  # see LockNode.retry

    # -- what the service tells

    def entered(self, decision: ViewDecision, agents: Mapping[int, tuple[int, ...]]) -> None:
        """A primary view; ``agents``: for which nodes its members have agents. Who has the table is asked first."""
        full = sorted(node for node in agents if decision.is_complete(node))
        members = [*full, *sorted(set(agents) - set(full))]
        targets = sorted({target for mine in agents.values() for target in mine})
        if self._me not in decision.full:
            self.frozen()  # not its state that goes on: it knows only later what is to be done
        if self._me not in decision.continuing:
            # The last nodes of a planned stop have no quorum for a goodbye, so a saved table counts them as failed.
            self._not_started = set(self.agents) if decision.restored else set()
        self._not_started.difference_update(members)
        self._order = {
            target: tuple(node for node in members if target in agents[node] and node != target)
            for target in targets
        }

    def frozen(self) -> None:
        """No primary view: others may decide otherwise by now, so nothing is done."""
        for target in list(self.jobs):
            self._drop(target)

    def start_over(self) -> None:
        """What was said in the former life may not have been heard."""
        self.frozen()
        self._fenced = dict.fromkeys(self._fenced, False)
        for session, rid, target in self._asked:
            name = self._host.config.name(target.node)
            text = f"this node dropped out of the cluster before it could reply: repeat the request for node {name}"
            self._host.refuse(session, rid, "lost", text)
        self._asked.clear()

    def leaving(self) -> None:
        """This node is about to go: others take over."""
        self._leaving = True
        self.frozen()

    def look(self) -> None:
        """Something may have changed: take the work on, go on with it, or leave it."""
        if not self._replica.may_reply or self._leaving:
            return
        pending = self._pending()
        for target in [target for target in self.jobs if target not in pending]:
            self._drop(target)
        self._fenced = {target: said for target, said in self._fenced.items() if target in pending}
        for target in pending:
            if target not in self._fenced:
                self._work(target)
            elif not self._fenced[target]:
                self._fenced[target] = True
                agent = self.agents.get(target.node)
                who = f"{agent.program if agent else 'an agent'} at {self._host.config.name(self._me)}"
                self._replica.send(Kind.CLEARED, bodies.Cleared(*target, EVERYWHERE, FENCING, who))
        self._answer(pending)

    def run(self) -> None:
        """A token, or time has passed. Costs nothing if no node has failed."""
        if self.jobs or self._fenced or self._asked or self._replica.table.failures.all:
            self.look()
            if not self._replica.installing:
                self.fire()

    def fire(self) -> None:
        """Run the agents that are due."""
        for target, job in list(self.jobs.items()):
            if job.step is Step.WAIT and job.due <= self._replica.now:
                self._run(target, job)

    def next_deadline(self) -> int | None:
        """When ``fire`` has something to do."""
        return min((job.due for job in self.jobs.values() if job.step is Step.WAIT), default=None)

    def spawned(self, ticket: int, code: int | None, output: bytes) -> None:
        """An agent has ended."""
        if ticket in self._checks:
            self._checked(ticket, code, output)
            return
        target = self._running.pop(ticket, None)
        if target is None:
            return
        job, agent = self.jobs.get(target), self.agents[target.node]
        if job is not None and job.ticket != ticket:
            job = None
        text = gist(agent, output)
        if code == 0:
            self._fenced[target] = False  # a fact, whoever's work it is by now
            self._host.event("dlm.fenced", **self._about(target), said=text)
            self.jobs.pop(target, None)
            self.look()
        elif job is not None:
            self._failed(target, job, code, text)

    # -- the work

    def _work(self, target: Member) -> None:
        """One failure that is not fenced yet."""
        last, job = last_attempt(self._replica.table, target), self.jobs.get(target)
        if job is not None and job.step is Step.PASS and last is not None and last.gave_up:
            del self.jobs[target]
            job = None
        if fencer_of(self._order.get(target.node, ()), last) != self._me:
            self._drop(target)
        elif last is None or last.gave_up or last.fencer != self._me:
            if job is None:
                self.jobs[target] = Job(0)
                self._replica.send(Kind.FENCE_TRIED, bodies.FenceTried(*target, 0, None, "", False))
        elif job is None or job.step is Step.CLAIM:
            job = self.jobs[target] = Job(last.attempts)
            job.step, job.due = Step.WAIT, self._replica.now + self._first_pause(target, last)

    def _run(self, target: Member, job: Job) -> None:
        agent = self.agents[target.node]
        self._ticket += 1
        job.step, job.ticket = Step.RUN, self._ticket
        self._running[self._ticket] = target
        self._host.event("dlm.fencing", **self._about(target), action=agent.action, attempt=job.attempts + 1)
        self._host.spawn("dlm", self._ticket, [agent.program], agent.stdin, agent.timeout)

    def _failed(self, target: Member, job: Job, code: int | None, text: str) -> None:
        agent = self.agents[target.node]
        job.attempts, job.ticket = job.attempts + 1, 0
        over = job.attempts > agent.retries
        job.step, job.due = (Step.PASS if over else Step.WAIT), self._replica.now + self._pause(target)
        self._host.event(
            "dlm.fence_failed", **self._about(target), attempt=job.attempts, exit=code, said=text, over=over
        )
        self._replica.send(Kind.FENCE_TRIED, bodies.FenceTried(*target, job.attempts, code, text, over))

    def _drop(self, target: Member) -> None:
        """It is not this node's work any more. An agent that ends well before it is killed counts all the same."""
        job = self.jobs.pop(target, None)
        if job is not None and job.step is Step.RUN:
            self._host.kill("dlm", job.ticket)

    def _first_pause(self, target: Member, last: FenceAttempt) -> int:
        agent = self.agents[target.node]
        if last.fencers_given_up or last.attempts:
            return self._pause(target) if self._rounds(target) else 0
        may_be_starting = not target.incarnation or target.node in self._not_started
        return max(agent.delay, STARTUP_US) if may_be_starting else agent.delay

    def _pause(self, target: Member) -> int:
        """Before an attempt that is not the first."""
        rounds = self._rounds(target)
        return min(PAUSE_US << min(rounds - 1, 16), MAX_PAUSE_US) if rounds else RETRY_US

    def _rounds(self, target: Member) -> int:
        """How often all have given up."""
        last = last_attempt(self._replica.table, target)
        return 0 if last is None else last.fencers_given_up // max(1, len(self._order.get(target.node, ())))

    # -- operators

    def acknowledge(self, session: int, rid: int, node: int, who: str) -> int:
        """An operator says that this node is down. Returns how many of its lives wait for that; if there is one,
        the request is answered when all members know.
        """
        targets = [target for target in self._pending() if target.node == node]
        for target in targets:
            self._replica.send(Kind.CLEARED, bodies.Cleared(*target, EVERYWHERE, FENCING, who))
        if targets:
            self._asked.append((session, rid, targets[-1]))
        return len(targets)

    def check(self, session: int, rid: int, node: int) -> bool:
        """Ask the agent for a node how that is: nothing is switched. False: there is no agent."""
        agent = self.agents.get(node)
        if agent is None:
            return False
        self._ticket += 1
        self._checks[self._ticket] = session, rid, node
        stdin = agent.stdin.replace(f"action={agent.action}\n".encode(), b"action=status\n", 1)
        self._host.spawn("dlm", self._ticket, [agent.program], stdin, agent.timeout)
        return True

    def _checked(self, ticket: int, code: int | None, output: bytes) -> None:
        session, rid, node = self._checks.pop(ticket)
        said = gist(self.agents[node], output)
        self._host.reply(session, rid, {"node": node, "exit": code, "said": said})

    def _answer(self, pending: list[Member]) -> None:
        asked, self._asked = self._asked, []
        for session, rid, target in asked:
            if target in pending:
                self._asked.append((session, rid, target))
            else:
                self._replies.confirmations.reply_when_stable(session, rid, {"node": target.node})

    # -- for people

    def uncovered(self) -> list[str]:
        """The other nodes that this one could not fence, by name."""
        return unfenced_peers(self._host.config, self.agents)

    def uncovered_by_all(self) -> list[str]:
        """The other nodes that no member could fence, by name."""
        return unfenced_peers(self._host.config, self._order)

    def rows(self) -> list[FencingRow]:
        """What has still to be fenced, and how far that is."""
        return [self.row(target) for target in self._pending()]

    def row(self, target: Member) -> FencingRow:
        """Of one life that failed."""
        last, job = last_attempt(self._replica.table, target), self.jobs.get(target)
        actor = fencer_of(self._order.get(target.node, ()), last)
        failures = [
            each for each in self._replica.table.failures.all if each.member == target and each.needs_fencing
        ]
        return {
            "node": target.node,
            "name": self._host.config.name(target.node),
            "incarnation": target.incarnation,
            "spaces": sorted({each.space for each in failures}),
            "since_us": self._replica.now - min((each.since for each in failures), default=self._replica.now),
            "actor": actor,
            "step": job.step.value if job is not None else None,
            "due_us": max(0, job.due - self._replica.now) if job is not None and job.step is Step.WAIT else None,
            "attempts": last.attempts if last is not None else 0,
            "given_up": last.fencers_given_up if last is not None else 0,
            "exit": last.code if last is not None else None,
            "said": last.text if last is not None else "",
        }

    def words(self, target: Member) -> str:
        """How far it is, for people: behind "waiting for STONITH of node c"."""
        row = self.row(target)
        if row["actor"] is None:
            return f"no member has a fence agent for node {self._host.config.name(target.node)}"
        text = f"assigned to node {self._host.config.name(row['actor'])}"
        if row["exit"] is not None:
            text += f"; agent exit code {row['exit']}"
        elif row["given_up"] and not row["said"]:
            text += "; earlier attempts have failed"
        return f"{text}: {row['said']}" if row["said"] else text

    # -- details

    def _pending(self) -> list[Member]:
        return self._replica.table.failures.unfenced()

    def _about(self, target: Member) -> dict[str, Any]:
        return {"target": self._host.config.name(target.node), "agent": self.agents[target.node].program}
