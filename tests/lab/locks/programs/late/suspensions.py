"""The rules for a handle that is suspended between two sessions.

UNWANTED  A lock that the guarantee covers is not lost unless a conflicting request came. ``_excuse`` has the rest.
VERDICT   Such a lock is valid or lost soon after its program can reach a node again. The normal end of its block,
          and the record of its job, wait for that for the keep time, unless the program last saw it invalid.
PROOF     A lock does not become valid again if its lockspace has had ``answer = "delivery"`` since the grant.
FORSAKEN  A lock that its program has given up does not return to a session for good, where it would block others.
FORGOTTEN A stored handle that was last seen invalid is given up if no task sees it valid in time after its return.
          A persistent lock is exempt, because it is meant to outlast even its program.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from dlm.client.session.core import states
from dlm.client.session.keeping import keeps
from dlm.protocol import restart_limits
from dlm.table.grants.lock import NOBODY
from dlm.table.messages import key_of
from tests.lab.locks.programs.beliefs import Belief
from tests.lab.locks.programs.excuses import Loss
from tests.lab.locks.programs.incidents import NEVER, Incidents
from tests.lab.locks.programs.late.lockspaces import LockspaceRecord
from tests.lab.locks.programs.late.looks import DRIFT
from tests.lab.locks.programs.late.requests import Requests, yields
from tests.lab.locks.programs.plugin import Programs
from tests.lab.locks.programs.program import Program
from tests.lab.locks.rules import contents_of
from tests.lab.locks.simulated_clients import join_name, split_name
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.plugin import Plugin
from vsync.testing.evs_views import Violation

SAMPLES_PER_LEASE = 4
NOTICE_LEASES = 3  #: A remote program may need this long to give up a silent node.
FORGETTING_LEASES = 1.5  #: The library may need this long to notice a return, and then the end of the time.


@dataclass(slots=True)
class _Story:
    """What has happened to one handle."""

    valid_at: int
    eligible_since: int  #: Since then, nothing has kept it from getting a ticket.
    is_aged: bool = False  #: It is a default local lock that must have a ticket by now.
    is_covered: bool = False
    had_keep_time: bool = False
    suspended_in: object = None  #: The session in which it was last seen suspended.
    adrift_since: int | None = None  #: It is suspended, and that session has lost it.
    is_judged: bool = False


class _Forsaken(NamedTuple):
    program: Program
    key: bytes
    fence: int
    since: int


class SuspensionRules(Plugin):
    """Keeps its own record of what the guarantee covers."""

    def __init__(self, world: Programs, incidents: Incidents, requests: Requests) -> None:
        self._world, self._incidents = world, incidents
        self._lease = world.cluster.options.timing.lease
        self._requests, self._spaces = requests, LockspaceRecord()
        self._stories: dict[Belief, _Story] = {}
        self._forsaken: list[_Forsaken] = []
        self._released: dict[str, int] = {}  #: By lockspace: when its release was last requested.
        self._broken: dict[bytes, int] = {}  #: By name: when the break of its overdue locks was last requested.
        self._no_keep_time = self._too_many_parked = NEVER

    # -- hooks of the simulator

    def begin(self, cluster: SimCluster) -> None:
        """Start sampling."""
        self._sample()

    def asked(
        self, node: SimNode, session: int, rid: int, service: str, verb: str, args: Mapping[str, Any]
    ) -> None:
        """Record the requests of operators that expire overdue locks."""
        if verb == "space_release":
            self._released[str(args.get("space"))] = self._incidents.now
        elif verb == "break" and args.get("node") == NOBODY and isinstance(name := args.get("name"), bytes):
            self._broken[join_name(str(args.get("space", "default")), name)] = self._incidents.now

    def carried_out(self, node: SimNode) -> None:
        """Look at the table of a node."""
        if (door := self._world.doors.get(node.id)) is not None:
            self._spaces.look(door)
            if door.locker.replica.open and not door.locker.replica.keep.setting:
                self._no_keep_time = self._incidents.now
            if len(door.locker.table.waits.parked) > restart_limits.MAX_OVERDUE:
                self._too_many_parked = self._incidents.now

    # -- handles

    def is_adrift(self, belief: Belief) -> bool:
        """True if the handle was suspended between two sessions at the last look."""
        return belief in self._stories and self._stories[belief].adrift_since is not None

    def is_replaced(self, belief: Belief) -> bool:
        """True if the program has requested the name again, perhaps unaware that the handle was valid again."""
        was_suspended = bool(belief.revived_at) or belief.may_have_seen_suspension
        return was_suspended and self._was_requested_again(belief, belief.revived_at or belief.since)

    def look(self, belief: Belief) -> None:
        """Judge a handle whose ``loss`` is up to date. Raises ``Violation``."""
        now, loss = self._incidents.now, belief.loss
        story = self._stories.get(belief) or self._stories.setdefault(belief, _Story(belief.since, belief.since))
        if story.is_judged or (belief.over and loss is None):
            return
        if loss is None:
            if story.adrift_since is not None or story.suspended_in not in (None, belief.held._session.root):
                self._check_proof(belief, story)
            story.valid_at, story.suspended_in, story.adrift_since = now, None, None
            belief.looks.is_valid_at(now)
            self._update_cover(belief, story)
        elif loss == "lease":
            belief.looks.is_suspended_at(now, belief.is_between_sessions())
            story.suspended_in = story.suspended_in or belief.held._session.root
            if story.adrift_since is None and belief.is_between_sessions():
                story.adrift_since = now
                self._world.met["suspended between two sessions"] += 1
        elif not belief.over:
            story.is_judged = True
            if loss == states.FORGOTTEN:
                self._expect_free(belief)
                self._world.met["forgotten handle given up" + " within its session" * (not belief.revived_at)] += 1
            self._check_loss(belief, story, loss)

    def _update_cover(self, belief: Belief, story: _Story) -> None:
        story.had_keep_time = belief.is_kept()
        has_ticket = story.is_aged or belief.has_ticket()
        story.is_covered = story.had_keep_time or (has_ticket and belief.has_default_keep())

    def _update_age(self, belief: Belief, story: _Story) -> None:
        program, now = belief.program, self._incidents.now
        locks = max(len(program.beliefs), len(belief.held._session.registered))  # those of recipes count too
        has_room = locks <= restart_limits.MAX_TICKETS_PER_SESSION
        if not (has_room and program.node is not None and belief.has_default_keep()):
            story.eligible_since, story.is_aged = now, False
        elif not story.is_aged and belief.loss is None:
            span = keeps.TICKET_AFTER_US + program.time_to_resume()
            story.is_aged = now - max(story.eligible_since, self._troubled(program)) > span

    def _troubled(self, program: Program) -> int:
        """Return when a program was last unable to get a reply from a working node."""
        incidents = self._incidents
        return max(incidents.hindered(program), incidents.unserved[program], incidents.ring_disturbed)

    def _check_proof(self, belief: Belief, story: _Story) -> None:
        met, held = self._world.met, belief.held
        if held.fence <= self._spaces.unsettled[held.space]:
            text = f"is valid again, but lockspace {held.space!r} has not been stable since the grant"
            raise Violation("PROOF", f"{belief} of {belief.name!r} {text}")
        belief.revived_at = self._incidents.now
        met["resumed late"] += 1
        met["resumed late with only a ticket"] += not story.had_keep_time
        met["resumed late at an embedded node"] += belief.program.client._connection.is_embedded
        met["resumed late by a remote program"] += belief.program.node is None
        met["resumed late from a restored table"] += self._world.is_restored
        met["resumed late beside a compatible request"] += bool(self._requests.since(belief.name, story.valid_at))

    def _check_loss(self, belief: Belief, story: _Story, reason: str) -> None:
        if not story.is_covered or not all(map(self._is_protected, belief.ends_with)):
            return
        if not (excuse := self._excuse(belief, story, reason)):
            lock = f"{'kept lock' if story.had_keep_time else 'default local lock'} {belief.name!r}"
            raise Violation("UNWANTED", f"{belief} has lost the {lock} ({reason}), which nobody has requested")
        self._world.met[f"final loss: {excuse}"] += 1

    def _is_protected(self, belief: Belief) -> bool:
        """True if the guarantee covers a lock, and nothing would excuse its loss."""
        story, reason = self._stories.get(belief), belief.held._lost_reason
        excusable = reason if reason in ("max_hold", states.FORGOTTEN) else None
        return story is not None and story.is_covered and not self._excuse(belief, story, excusable or "lease")

    def _excuse(self, belief: Belief, story: _Story, reason: str) -> str:
        """Return why the guarantee does not protect a kept or aged lock, or nothing."""
        self._incidents.sample()
        loss, spaces, held = Loss(belief, reason, self._incidents), self._spaces, belief.held
        # A lock without a keep time can be overdue while its handle has the rest of its lease.
        overdue = story.valid_at - (0 if story.had_keep_time else self._lease)
        taken = max(self._released.get(held.space, NEVER), self._broken.get(belief.name, NEVER))
        excuses = {
            "closed": loss.was_closed() or loss.clock_fell_behind(),
            "hold limit": loss.limit_is_over(),
            "taken": loss.was_taken() or taken >= overdue,
            "embedded node ended": belief.program.client._connection.is_embedded and bool(held._session.closed),
            "table lost": loss.table_was_lost(),
            "not stable": held.fence <= spaces.maybe_unsettled[held.space],
            "options changed": max(spaces.changed[held.space], self._no_keep_time) >= loss.granted,
            "fencing or recovery": held.space in spaces.options and not spaces.options[held.space].keeps,
            "given up": belief.is_given_up or self._was_requested_again(belief, story.valid_at),
            "forgotten": loss.was_forgotten(),
            "requested": self._was_requested(belief, overdue),
            "overdue for too long": self._incidents.now - overdue >= DRIFT * restart_limits.OVERDUE_US,
            "too many overdue": self._too_many_parked >= overdue,
        }
        return next((name for name, applies in excuses.items() if applies), "")

    def _was_requested_again(self, belief: Belief, since: int) -> bool:
        """The program has requested the name again. That request may not have reached its node yet."""
        program, held = belief.program, belief.held
        session = program.client._connection.session
        notes = session.registered.values() if session is not None else ()
        serials = [note.serial for note in notes if (note.space, note.name) == (held.space, held.name)]
        serials += [
            each.lock[1] for each in self._requests.since(belief.name, since) if each.lock[0] in program.sessions
        ]
        return any(serial > held._serial for serial in serials)

    def _was_requested(self, belief: Belief, since: int) -> bool:
        """A conversion whose reply the holder has not read may have given the lock another mode in the table."""
        own = {(session, belief.held._serial) for session in belief.program.sessions}
        requests = self._requests.since(belief.name, since)
        if (semaphore := belief.name.rpartition(b"/")[0]).endswith(b"/permits"):  # its requests ask for any permit
            requests += self._requests.since(semaphore, since)
        conversions = [each for each in self._requests.since(belief.name, belief.since) if each.lock in own]
        modes = {belief.mode, *(each.mode for each in conversions[-2:] if len(conversions) > 1)}
        return any(yields(mode, each.mode) for each in requests if each.lock not in own for mode in modes)

    def has_requested(self, program: Program, name: bytes) -> bool:
        """True if a request of this program for the name has ever reached a node."""
        return any(each.lock[0] in program.sessions for each in self._requests.since(name, NEVER))

    # -- what a task reports

    def block_failed(self, beliefs: Sequence[Belief], began: int) -> None:
        """The normal end of a block, or the record of a job, has raised for a suspension that it had not seen."""
        if not all(map(self._is_protected, beliefs)):
            return
        belief, waited = beliefs[0], self._incidents.now - began
        if waited < DRIFT * belief.held._session.root.keep_us:
            raise Violation("VERDICT", f"{belief} has waited only {waited // 1000} ms for {belief.name!r}")
        self._world.met["block ended without a verdict"] += 1

    def forsake(self, belief: Belief) -> None:
        """The program gives up a lock. That counts only between two sessions."""
        belief.is_given_up = True
        if belief.is_between_sessions():
            self._expect_free(belief)
            self._world.met["suspended lock given up"] += 1

    def dropped(self, belief: Belief) -> None:
        """The program drops a handle that it has last seen invalid. That counts also within a session."""
        belief.is_given_up = True
        self._expect_free(belief)
        has_survived = belief.valid() and not belief.revived_at
        self._world.met["handle dropped within its session" if has_survived else "suspended handle dropped"] += 1

    def _expect_free(self, belief: Belief) -> None:
        key = key_of(*split_name(belief.name))
        self._forsaken.append(_Forsaken(belief.program, key, belief.held.fence, self._incidents.now))

    # -- what takes too long

    def _sample(self) -> None:
        self._stories = {belief: story for belief, story in self._stories.items() if not belief.over}
        for belief, story in self._stories.items():
            self._update_age(belief, story)
            self._check_forgotten(belief)
            is_open = story.is_covered and not story.is_judged and story.adrift_since is not None
            is_late = is_open and self._has_had_time(belief.program, story.adrift_since or 0)
            if is_late and not self._excuse(belief, story, "lease"):
                raise Violation("VERDICT", f"{belief} of {belief.name!r} is still suspended")
        self._forsaken = [each for each in self._forsaken if not self._is_free(each)]
        self._world.cluster.scheduler.after(self._lease // SAMPLES_PER_LEASE, self._sample)

    def _check_forgotten(self, belief: Belief) -> None:
        if belief.held.converting:  # the program waits for that call, so the time begins again
            belief.looks.valid_since = None
        if belief.held in self._world.persistent and belief.held._record.attention is states.Attention.EXEMPT:
            return
        if belief.loss is None and belief.looks.is_unattended and (since := belief.looks.valid_since) is not None:
            valid_for = self._incidents.now - max(since, self._troubled(belief.program))
            if valid_for > states.FORGOTTEN_AFTER_US + FORGETTING_LEASES * self._lease:
                text = f"was last seen invalid, and has been valid for {valid_for // 1000} ms"
                raise Violation("FORGOTTEN", f"{belief} of {belief.name!r} {text}")

    def _has_had_time(self, program: Program, since: int, more: int = 0) -> bool:
        span = program.time_to_resume() + (NOTICE_LEASES * self._lease if program.node is None else 0)
        return self._incidents.now - max(since, self._troubled(program)) > span + more

    def _is_free(self, lock: _Forsaken) -> bool:
        """Return False until the library has had time to release the lock. Raises ``Violation``."""
        door = self._world.doors.get(lock.program.home.id)
        if not lock.program.process.alive:
            return True
        if door is None or not door.serves():
            return False
        delay = 1000 * door.locker.table.spaces.options(lock.key).lock_delay_ms
        if not self._has_had_time(lock.program, lock.since, delay):
            return False
        resource = contents_of(door.locker.table, lock.key)
        for key, each in resource.locks.items() if resource is not None else ():
            if each.fence == lock.fence and key[1] == lock.program.sessions[-1]:
                raise Violation("FORSAKEN", f"{lock.program} holds {lock.key!r} again, which it had given up")
        return True
