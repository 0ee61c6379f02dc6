"""The keeper: the one worker of a client that has its locks kept, and resumes them in the next session.

By default a remote lock is kept when it has been held for a moment, so that short locks cost nothing. A local one
is kept from when its node drains or stops until it is resumed. So the locks of a dead host still move after one
lease.
"""

from __future__ import annotations

import atexit
import contextlib
import itertools
import sys
import weakref
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from dlm.errors import NotConnected
from dlm.modes import is_down
from dlm.session import replies
from dlm.session.deadline import Deadline
from dlm.session.keeping.kept import PASSING, Kept, Place
from dlm.types.locks import Mode
from vsync.ipc.reply import Reply

if TYPE_CHECKING:
    from dlm.session.connection import Connection
    from dlm.session.handle import LockHandle
    from dlm.session.session import Registration, Session

__all__ = ["STOPPING", "Keeper"]

STOPPING = "stopping"  #: a phase of a node; the other one is ``draining``
MOST = 1000  #: the oldest locks of a session are kept, as the node keeps no more
LOOKS_PER_LEASE = 8
IDLE_LOOKS = 8  #: without a lock, before the worker sleeps: to wake it costs a thread
LONGEST_PAUSE_S = 0.5  #: between attempts to connect
#: KEEP has changed nothing.
_REFUSED = frozenset({"not_supported", "too_many", "closing", "unknown", "unknown_verb"})
_GONE = frozenset({"unknown", "broken", "no_space", "permission"})  #: no further RESUME can succeed


class Keeper:
    """The kept locks of one connection, in one process and event loop."""

    def __init__(self, connection: Connection) -> None:
        self.locks: dict[int, Kept] = {}  #: by the number of the handle, which a move does not change
        self.releasing: dict[Kept, None] = {}
        self.listens = False  #: the worker sleeps, and a new handle has to wake it
        self.before_resume: Callable[[Session], object] = bool
        #: Called after each look: before the node may stop, and before the table forgets a keep time.
        self.after_look: Callable[[], object] = bool
        self._connection = connection
        self._workers: list[Callable[[], None]] = []
        self._seen: dict[int, int] = {}  #: by number: when a lock was first seen held
        self._refused: set[int] = set()
        self._spaces: dict[str, tuple[Session, Reply]] = {}  #: the last request to open each lockspace
        self._idle_looks = 0
        self._exits = False
        self._next_try = 0  #: of a RESUME that has failed, or of a new session

    def wake(self) -> None:
        """Look soon."""
        self.listens = False
        if not self._workers:
            _keepers[id(self)] = self
            self._workers.append(self._connection.watch.driver.worker("dlm-keeper", self._look))
        self._workers[0]()

    def news(self, session: Session) -> None:
        """A session has begun or ended, or its node has told its keep time or its phase."""
        self._refused, self._next_try = set(), 0
        if self.locks or self.releasing or (session.keep_us and (session.phase or session.channel.remote)):
            self.wake()

    # -- for the program's calls

    async def keep_now(self, parts: Sequence[LockHandle], deadline: Deadline) -> None:
        """Wait until these new locks are kept, or cannot be."""
        session = parts[0]._session
        if not session.root.keep_us:  # the node has told it before the grant
            return
        asked = [self._keep(note) for part in parts if (note := session.registered.get(part.serial))]
        for reply in [reply for reply in asked if reply is not None]:
            if not await session.driver.wait(reply.done, deadline.patient().rest(), reply):
                raise replies.too_late(parts[0].name, deadline.timeout)
            if reply.error is not None and getattr(reply.error, "code", "") not in _REFUSED:
                raise NotConnected(f"the lock was granted, but not kept: {reply.error}")

        def taken_in() -> bool:  # a reply is settled before its listeners run
            return all(part._kept is None or (part._kept.asking or False) not in asked for part in parts)

        await session.driver.wait(taken_in, deadline.patient().rest(), session.changed)
        for part in parts:
            await part._wait_for_lease(deadline)

    async def keep_for_restart(self, held: LockHandle, deadline: Deadline) -> bool:
        """Keep an ordinary lock now if its node is stopping, ahead of the keeper. Return True if it is kept."""
        if held._session.root.phase != STOPPING or self._choice(held) is False or not self._connection.moves:
            return False
        await self.keep_now([held], deadline)
        return bool(held.kept_until())

    def has_moved_releases(self) -> bool:
        """True if no release waits for a move. A new request for its name would wait for its own caller."""
        return False not in [kept.doubt() == "forked" or not kept.place.over for kept in self.releasing.copy()]

    def still_holds(self, note: Registration) -> bool:
        """True if a lock of a former session is not lost."""
        kept = self.locks.get(note.serial)
        return kept is not None and bool(kept.keep_us) and kept.doubt() in (None, "lease")

    def may_leave(self, session: Session) -> bool:
        """True if the end of this session would cost the program no lock."""
        for note in _oldest(session, MOST + 1):
            held = note()
            needed = note.relied_on if held is None else held._granted and not (held.released or held.lost_reason)
            matters = note.relied_on or held is None or held.mode is not Mode.NL or held._keeps_block
            if needed and matters and not self.still_holds(note):
                return False
        return len(session.registered) <= MOST

    def end_all(self, reason: str, space: str | None = None) -> None:
        """The program has ended its handles, all or those of one lockspace."""
        for kept in self.locks.copy().values():
            if space in (None, kept.note.space):
                kept.lose(reason)
        if self.locks or self.releasing:
            self.wake()

    def at_exit(self) -> None:
        """Step back: a remote program that ends must not be waited for. Its last handlers still have the locks."""
        self._exits = True
        for kept in self.locks.copy().values():
            session = kept.place.session
            at_rest = kept.doubt() is None and not (kept.asking or kept.unlock or kept.place.over)
            if at_rest and session.channel.remote:
                self._forget(kept)
                with contextlib.suppress(RuntimeError):  # its event loop has ended
                    session.post("unkeep", {"h": kept.note.serial})

    # -- the worker

    def _look(self) -> float | None:
        connection, session = self._connection, self._connection.session
        if session is None or session.foreign:
            return None
        now, tick = connection.clock_us(), session.channel.welcome.get("lease_us", 0) // LOOKS_PER_LEASE or 1000
        phase = session.phase  # first: the node is ready only for what was done in this phase
        all_asked = session.closed or self._exits or self._keep_due(session, now, tick)
        every = dict.fromkeys(self.locks.copy().values()) | self.releasing
        back = [kept for kept in every if self._see_to(kept, now)]
        ready = all_asked and not [kept for kept in self.locks.copy().values() if kept.asking]
        self.after_look()
        for kept in back:
            kept.place.session.post("unkeep", {"h": kept.note.serial})
        if ready and phase == STOPPING:
            session.post("ready", {})
        return self._rest_s(session, now, tick)

    def _rest_s(self, session: Session, now: int, tick: int) -> float | None:
        """Return the time until the next look; ``None`` if something else has to wake the worker."""
        if session.phase == STOPPING and not session.closed:
            tick //= 16
        if self.locks or self.releasing:
            return (min(tick, self._next_try - now) if self._next_try > now else tick) / 1e6
        if session.closed or not session.keep_us or not (session.phase or session.channel.remote):
            return None
        self._idle_looks = 0 if session.registered else self._idle_looks + 1
        # First: either ``register`` reads this, or this finds the lock.
        self.listens = self._idle_looks > IDLE_LOOKS
        return None if self.listens and not session.registered else tick / 1e6

    # -- keeping

    def _choice(self, held: LockHandle | None) -> bool | float | None:
        return self._connection.keep if held is None or held._keep is None else held._keep

    def _keep_due(self, session: Session, now: int, tick: int) -> bool:
        """Have those locks kept whose time has come. Return False if a request has still to end."""
        before, self._seen, all_asked = self._seen, {}, True
        for note in _oldest(session, MOST) if session.keep_us else ():
            held = note()
            if note.serial in self.locks or note.serial in self._refused or self._choice(held) is False:
                continue
            if held is not None and (held.released or not held._granted):
                all_asked = all_asked and bool(held.lost_reason or not held._at_node)
            elif held is not None or note.relied_on:
                since = self._seen[note.serial] = before.get(note.serial, now)
                if session.phase or (now - since >= tick and (session.channel.remote or self._choice(held))):
                    self._keep(note)
        self._refused = {serial for serial in self._refused.copy() if serial in session.registered}
        return all_asked

    def _keep(self, note: Registration) -> Reply | None:
        """Ask the node to keep a lock, unless that was done. Return the reply, if one is due."""
        held, session, choice = note(), note.session, self._choice(note())
        if held is not None and held.loss_now() not in (None, "lease"):
            return None
        new, reply = Kept(self, note), Reply()
        new.asking = reply
        if (kept := self.locks.setdefault(note.serial, new)) is not new:
            return kept.asking
        if (held is not None and not held.begin_keeping(kept)) or session.registered.get(note.serial) is not note:
            self._forget(kept)
            kept.asking = None
            reply.settle({}, None)  # another thread may wait for it
            return None
        reply.then(lambda: self._kept(kept, reply))
        at_most = {} if choice is None or isinstance(choice, bool) else {"keep_us": max(int(choice * 1e6), 1000)}
        return session.request("keep", {"h": note.serial, "secret": kept.secret, **at_most}, reply)

    def _kept(self, kept: Kept, reply: Reply) -> None:
        if reply.error is None:
            kept.place.generation, kept.keep_us = int(reply.result["generation"]), int(reply.result["keep_us"])
            kept.doubt()
        elif getattr(reply.error, "code", "") in _REFUSED:
            self._refused.add(kept.note.serial)
            self._forget(kept)
        kept.asking = None
        kept.place.session.changed.notify()
        self.wake()

    def _forget(self, kept: Kept) -> None:
        """The handle is an ordinary one from now on."""
        if (held := kept.note()) is not None and held._kept is kept:
            held._kept = None
        self.locks.pop(kept.note.serial, None)

    # -- kept locks

    def _see_to(self, kept: Kept, now: int) -> bool:
        """Do what is due for one lock. Return True if it has become an ordinary one, which the node has to hear."""
        held, place = kept.note(), kept.place
        kept.doubt()
        if held is not None:
            held.follow(kept)
        if kept.unlock is not None:
            self._see_to_release(kept, now)
        elif kept.lost and not kept.asking:
            if kept.lost in PASSING and kept.moves and not place.over:  # it was resumed too late (M8)
                kept.release({"h": kept.note.serial, "ivvalblk": True})
            self._drop(kept)
        elif kept.asking or not kept.keep_us:
            pass
        elif place.over:
            self._resume(kept, now)
        elif self._may_step_back(held, place.session.root, now):
            self._forget(kept)  # before the table does (M11)
            return True
        return False

    def _drop(self, kept: Kept) -> None:
        """A lock has ended, perhaps only during this look. No later one will end its conversion."""
        self.locks.pop(kept.note.serial, None)
        if (held := kept.note()) is not None:
            held.follow(kept)

    def _may_step_back(self, held: LockHandle | None, session: Session, now: int) -> bool:
        if self._choice(held) is not None or session.channel.remote or session.phase:
            return False
        return now < session.lease()[1] and not (held is not None and held.converting)

    def _see_to_release(self, kept: Kept, now: int) -> None:
        in_vain = self._connection.closed or (kept.lost is not None and kept.lost not in PASSING)
        if kept.place.over and (in_vain or now >= max(kept.place.until, kept.parked_until)):
            kept.settle(False)
        elif kept.place.over and kept.lost and not kept.freed.settled:  # nobody waits for the move
            kept.freed.settle(None, kept.place.session.gone())
        if kept not in self.releasing:
            self._drop(kept)
        elif kept.place.over and not kept.asking:
            self._resume(kept, now)

    def _resume(self, kept: Kept, now: int) -> None:
        """Take the next step of a move: connect, open the lockspace, or send RESUME."""
        connection, note = self._connection, kept.note
        root = connection.session
        if root is None or connection.closed or now < self._next_try:
            return
        if root.closed:
            self._next_try = now + int(min(connection.pause_s(), LONGEST_PAUSE_S) * 1e6)
            connection.dial_soon()
        elif root.phase != STOPPING and (session := self._view(root, kept, now)) is not None:
            self.before_resume(session)
            kept.hang_ups = [*kept.hang_ups, session.channel.hang_up_watch()]
            kept.moves, kept.asking = kept.moves + 1, (reply := Reply())
            session.registered[note.serial] = note  # so that it hears of a loss there
            reply.then(lambda: self._resumed(kept, session, reply))
            args = {"space": note.space, "name": note.name, "h": note.serial}
            session.request("resume", {**args, "secret": kept.secret, "move": kept.moves}, reply)

    def _view(self, root: Session, kept: Kept, now: int) -> Session | None:
        """Return the session as a view for the lockspace of a lock, if that is open."""
        space = kept.note.space
        if space == "default":
            return root
        opened = self._spaces.get(space)  # once: the channel's reader may remove it
        if opened is None or opened[0] is not root:
            opened = self._spaces[space] = root, root.request("space_open", {"space": space})
            opened[1].then(self.wake)
        reply = opened[1]
        if reply.settled and reply.error is not None:
            self._spaces.pop(space, None)
            self._failed(kept, getattr(reply.error, "code", ""), now)
        return root.within(space, kept.place.session.value_limit) if reply.settled and not reply.error else None

    def _resumed(self, kept: Kept, session: Session, reply: Reply) -> None:
        """This runs in the order of the session's frames, so no loss there is missed."""
        note, former = kept.note, kept.place.session
        if reply.error is None:
            kept.doubt()  # the reply counts only while the lock is valid (M8)
            if (held := note()) is not None and not _includes(reply.result["mode"], held.mode):
                kept.lose("diverged")  # the table lacks a confirmed conversion, so others may hold the name (M10)
            kept.resumed, kept.hang_ups = reply.result, kept.hang_ups[-1:]
            place = Place(session, int(reply.result["generation"]), kept.place.until)
            if not kept.lost:
                note.session = session
                if held is not None:
                    held._session, held.generation = session, place.generation
            kept.place = place
            kept.send_unlock()
            if kept.lost and kept.unlock is None:
                kept.release({"h": note.serial, "ivvalblk": True})
        else:
            self._spaces.pop(note.space, None)
            self._failed(kept, getattr(reply.error, "code", ""), session.clock_us())
        held = note()
        released = kept.unlock is not None and (held is None or held.released)
        for each in (former, session):
            if released or each.root is not note.session.root:
                each.registered.pop(note.serial, None)
        kept.asking = None
        if reply.error is None and not (released or kept.lost) and held is not None and held._on_moved is not None:
            held._on_moved()
        session.changed.notify()
        self.wake()

    def _failed(self, kept: Kept, code: str, now: int) -> None:
        if code not in _GONE:
            self._next_try = now + int(self._connection.pause_s() * 1e6)
            return
        # While a kept lock is valid, only its own release can have removed it.
        known = code == "unknown" and kept.unlock_sent and bool(kept.keep_us) and kept.doubt() is None
        kept.lose("broken" if code == "broken" else kept.place.over or "evicted")
        kept.parked_until = kept.place.until = 0
        if kept.unlock is not None:
            kept.settle(known)


_keepers: weakref.WeakValueDictionary[int, Keeper] = weakref.WeakValueDictionary()


@atexit.register
def _at_exit() -> None:
    for reference in _keepers.valuerefs():  # a copy, made in one step
        if (keeper := reference()) is not None:
            keeper.at_exit()
    if _keepers and (tunnel := sys.modules.get("vsync.ipc.remote.tunnel")):  # only remote clients load it
        tunnel.flush()


def _includes(granted: int, promised: int) -> bool:
    """True if the granted mode allows everything that the promised one does."""
    return granted == promised or is_down(granted, promised)


def _oldest(session: Session, count: int) -> list[Registration]:
    """Return the first registrations of a session, in one step: other threads add some.

    ``chain`` begins to iterate only inside ``list``, where no other thread runs.
    """
    return list(itertools.islice(itertools.chain(session.registered.values()), count))
