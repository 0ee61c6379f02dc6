"""The members and leaders of groups, and the thread that makes these calls of a coordinator in their order."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, NamedTuple, TypeVar

from tooz import ToozError
from tooz.coordination import GroupAlreadyExist, GroupNotEmpty, MemberAlreadyExist, MemberNotJoined

from dlm.client.session.held import Held
from dlm.errors import DLMError, LockError, NotConnected
from dlm.tooz_driver.backend import POLL_S, Backend, gone, log, translated
from dlm.tooz_driver.encoding import Record, leader_name, member_name
from dlm.tooz_driver.groups import Groups
from dlm.types.locks import Flag, LockInfo, Mode
from dlm.types.names import name_text
from vsync.flows.deadline import GRACE_S, Deadline

R = TypeVar("R")

IDLE_S = 0.5  #: between looks for lost memberships


class Worker:
    """The groups and terms of a coordinator in one process. The thread does not keep a program from ending."""

    def __init__(self, backend: Backend, me: bytes) -> None:
        self.groups = Groups(backend)
        self.members = Members(backend, self.groups, me)
        self.leaders = Leaders(backend, me)
        self._mutex = threading.RLock()
        self._stopped = False
        self._calls: queue.SimpleQueue[tuple[Callable[[Worker], Any], Future[Any]] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="dlm-tooz", daemon=True)
        self._thread.start()

    def submit(self, call: Callable[[Worker], R]) -> Future[R]:
        """Let the thread make a call."""
        future = Future[R]()
        with self._mutex:
            if self._stopped:
                raise ToozError("this coordinator has been stopped")
            self._calls.put((call, future))
        return future

    def stop(self, timeout: float) -> None:
        """Wait for the calls that were submitted, and leave all groups."""
        with self._mutex:
            self._stopped = True
            self._calls.put(None)
        self._thread.join(timeout)
        self.members.leave_all()

    def _run(self) -> None:
        while work := self._next():
            call, future = work
            try:
                with translated():
                    self.members.restore()
                    future.set_result(call(self))
            except Exception as error:  # noqa: BLE001 - raised in the caller
                future.set_exception(error)

    def _next(self) -> tuple[Callable[[Worker], Any], Future[Any]] | None:
        try:
            return self._calls.get(timeout=IDLE_S)
        except queue.Empty:
            return lambda _: None, Future()


# -- leaders ---------------------------------------------------------------------------------------------------
# Leaders of groups. A leader holds a name in EX, and writes its id into the value block.
#
# Candidates try and do not queue: in tooz a program learns of its election only in ``run_watchers``, so a grant at
# another time would make a leader that does not act.


class Leaders:
    """The elections, for the worker thread of the coordinator ``me``."""

    def __init__(self, backend: Backend, me: bytes) -> None:
        self._backend = backend
        self._me = me
        self._terms: dict[bytes, Held] = {}  #: by group

    def term(self, group: bytes) -> Held | None:
        """Return the lock if this coordinator certainly leads at this moment. Any thread may call that."""
        held = self._terms.get(group)
        return held if held is not None and held.valid else None

    def campaign(self, group: bytes) -> None:
        """Become the leader if there is none."""
        if group in self._terms and not gone(self._terms[group]):
            return
        self.stand_down(group)
        if (held := self._backend.hold(leader_name(group), Mode.EX, 0)) is None:
            return
        try:
            self._backend.write(held, self._me)
            held.value = b""  # for its release
        except BaseException:
            self._backend.release([held])
            raise
        self._terms[group] = held

    def stand_down(self, group: bytes) -> bool:
        """End the term. Return whether this coordinator was the leader."""
        led = self.term(group) is not None
        if held := self._terms.pop(group, None):
            self._backend.release([held])
        return led

    def leader(self, group: bytes) -> bytes | None:
        """Return the id of the leader."""
        info = self._backend.client.show(leader_name(group), fresh=True)
        return (info.value or None) if info and info.mode is Mode.EX and info.value_valid else None


# -- members ---------------------------------------------------------------------------------------------------
# The members of groups. Each has a name of its own with an NL lock, and a ``Record`` that is written under EX.
#
# So a member ends with its session, and no drain waits for it. Any coordinator with its id can change the record.


class _Joined(NamedTuple):
    held: Held
    record: Record


def _record_of(info: LockInfo | None) -> Record | None:
    """Return the record of a member. The locks of others can keep that of a former one."""
    if info is None or (record := Record.read(info.value or b"")) is None:
        return None
    return record if any(holder.fence == record.fence for holder in info.holders or ()) else None


class Members:
    """The members, for the worker thread of the coordinator ``me``. The methods raise what tooz prescribes."""

    def __init__(self, backend: Backend, groups: Groups, me: bytes) -> None:
        self._backend = backend
        self._groups = groups
        self._me = me
        self._joined: dict[bytes, _Joined] = {}  #: by group; those that are lost are joined again
        self._trouble = ""  #: why that has failed, as it was last logged

    def all(self, group: bytes) -> dict[bytes, Record]:
        """Return the members by their ids."""
        prefix = member_name(group)
        infos = self._backend.client.ls(prefix, None, fresh=True)
        found = {info.name[len(prefix) :]: record for info in infos if (record := _record_of(info))}
        if self._me not in found and group in self._joined and self._joined[group].held.valid:
            self._forget(group)  # another coordinator with this id has left for it
        if not found:
            self._groups.require(group)
        return found

    def one(self, group: bytes, member: bytes) -> Record:
        """Return one member."""
        if (record := self._read(member_name(group, member))) is None:
            self._groups.require(group)
            raise MemberNotJoined(name_text(group), name_text(member))
        return record

    def join(self, group: bytes, capabilities: bytes) -> None:
        """Become a member."""
        self._outwait_remains(group)
        now = time.time_ns()
        self._join(group, Record(0, now, now, capabilities), again=False)

    def _outwait_remains(self, group: bytes) -> None:
        """A node keeps the session of a dead remote client for the rest of its lease. Its member is not a living
        one.
        """
        client, name = self._backend.client, member_name(group, self._me)
        if group in self._joined and not gone(self._joined[group].held):
            return
        deadline = None
        while (info := client.show(name, fresh=True)) and (record := _record_of(info)):
            deadline = deadline or Deadline(client._latest_session.channel.welcome["lease_us"] / 1e6 + GRACE_S)
            if deadline.over or any(one.pid for one in info.holders or () if one.fence == record.fence):
                return
            time.sleep(POLL_S)

    def _join(self, group: bytes, record: Record, again: bool) -> None:
        backend, name = self._backend, member_name(group, self._me)
        with self._groups.joining(group) as exists, backend.guard(name, Mode.EX) as guard:
            present = self._read(name) if guard.value else None
            # A node keeps the former session of a remote client for the rest of its lease.
            if present and not (again and present.created_ns == record.created_ns):
                raise MemberAlreadyExist(name_text(group), name_text(self._me))
            held = backend.take(name, Mode.NL, Flag.EXPEDITE)
            try:
                record = record._replace(fence=held.fence)
                exists.check()
                self._write(guard, record)
            except BaseException:
                held._abandon()
                raise
            self._forget(group)
            self._joined[group] = _Joined(held, record)

    def update(self, group: bytes, capabilities: bytes) -> None:
        """Replace the capabilities."""
        with self._backend.guard(member_name(group, self._me), Mode.EX) as guard:
            record = self.one(group, self._me)._replace(updated_ns=time.time_ns(), capabilities=capabilities)
            self._write(guard, record)
        if (own := self._joined.get(group)) and own.record.fence == record.fence:
            self._joined[group] = _Joined(own.held, record)

    def leave(self, group: bytes) -> None:
        """End the membership of this id. One of this coordinator ends even if the call fails."""
        own = self._joined.get(group)
        try:
            if own and (gone(own.held) or self.one(group, self._me).fence == own.record.fence):
                return
        finally:
            self._forget(group)
        with self._backend.guard(member_name(group, self._me), Mode.EX) as guard:
            self.one(group, self._me)
            self._backend.write(guard, b"")

    def leave_all(self) -> None:
        """End the memberships of this coordinator. Any thread may call that."""
        joined, self._joined = self._joined.copy(), {}
        self._backend.release([own.held for own in joined.values()])

    def delete_group(self, group: bytes) -> None:
        """Delete a group that has no members."""
        with self._groups.deleting(group):
            if self.all(group):
                raise GroupNotEmpty(name_text(group))

    def restore(self) -> None:
        """Try once to join those groups again whose locks are lost."""
        for group, own in self._joined.copy().items():
            try:
                if gone(own.held):
                    self._join_again(group, own.record)
            except (DLMError, ToozError) as error:
                if self._trouble != str(error) and not self._backend.closed:
                    self._trouble = str(error)
                    log.warning("cannot rejoin group %r yet: %s", name_text(group), error)
                if isinstance(error, NotConnected | LockError):
                    return

    def _join_again(self, group: bytes, record: Record) -> None:
        with suppress(GroupAlreadyExist):
            self._groups.create(group)
        try:
            self._join(group, record, again=True)
            log.info("joined group %r again", name_text(group))
        except MemberAlreadyExist:
            self._forget(group)
            log.error("another coordinator has joined group %r as %r", name_text(group), name_text(self._me))
        self._trouble = ""

    def _read(self, name: bytes) -> Record | None:
        return _record_of(self._backend.client.show(name, fresh=True))

    def _write(self, guard: Held, record: Record) -> None:
        value, limit = record.pack(), self._backend.client._latest_session.value_limit
        if len(value) > limit:
            raise ToozError(
                f"these capabilities need a value_limit of {len(value)} bytes, and lockspace {guard.space!r} has "
                f"{limit}: see docs/tooz.md"
            )
        self._backend.write(guard, value)

    def _forget(self, group: bytes) -> None:
        if own := self._joined.pop(group, None):
            self._backend.release([own.held])
