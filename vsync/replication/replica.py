"""A copy of a replicated state for programs with threads."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from typing import Any, Protocol, Self

from vsync.client.group import Group
from vsync.client.session_groups import FINISH_S
from vsync.errors import Diverged, VsyncError
from vsync.helpers.forked import close_in_child
from vsync.helpers.timeouts import seconds_to_wait
from vsync.ipc.reply import Reply, wait_until
from vsync.replication.copy import Machine
from vsync.replication.driver.calls import Calls, check_version, plain
from vsync.replication.driver.succession import WAIT_S
from vsync.types import REPLICA_DATA

__all__ = ["Joins", "Replica"]


class Joins(Protocol):
    """A ``Client`` or a ``Node``."""

    def join(self, group: str, data: bytes | str | None = None, *, permissions: int | None = None) -> Group: ...


class _Write(Future[Any]):
    """A write that was submitted."""

    def cancel(self) -> bool:
        """It may be at other members already."""
        return False

    def settle(self, result: Any, error: Exception | None) -> None:
        self.set_result(result) if error is None else self.set_exception(error)


class Replica:
    """A member of the group ``name`` that keeps a state of the program equal to those of the other members.

    * ``apply(data)`` changes the state by one write, alike at every member. Its writer gets what it returns or
      raises.
    * ``save()`` returns the state as bytes. An iterable of bytes is read later, so it must not show later writes.
    * ``load(data)`` replaces the state.

    One thread of the replica calls all three. Its methods are for any other thread. Calls wait while this member
    has no state or its node no quorum. They raise ``TimeoutError`` after ``timeout`` seconds, ``StateLost``,
    ``NotConnected``, and ``NotMember`` after ``close``. A write that raises one of these may still be done, once,
    if it has left this program; it is never sent afterwards. ``TransferFailed`` means that no member can save the
    state. ``Diverged`` ends the replica.

    When its daemon goes away, the replica connects again and rejoins with its copy, unless ``reconnect=False``.
    Meanwhile a call raises ``NotConnected`` after its ``timeout``. Without one it does so when the daemon has been
    away for 10 seconds, or for the keep time in a planned restart of a local daemon. The replica keeps trying
    until it or its client is closed, or until the program opens another one in its place.

    ``version`` is the highest version of writes that ``apply`` knows.
    """

    def __init__(
        self,
        node: Joins,
        name: str,
        *,
        apply: Callable[[bytes], Any],
        save: Callable[[], bytes | Iterable[bytes]],
        load: Callable[[bytes], object],
        permissions: int | None = None,
        reconnect: bool = True,
        version: int = 0,
    ) -> None:
        """Join the group; raises as ``Client.join``. The state comes later: ``sync`` waits for it."""
        plain(apply=apply, save=save, load=load)
        check_version(version)
        self.name = name
        group = node.join(name, REPLICA_DATA, permissions=permissions)
        machine, redial = Machine(apply, save, load), getattr(node, "redial", None)
        self._calls = Calls(group, machine, redial, permissions=permissions, reconnect=reconnect, version=version)
        self._ended = Reply()
        self._thread = threading.Thread(target=self._run, name="vsync-replica", daemon=True)
        self._thread.start()
        close_in_child(self._on_fork)

    @property
    def generation(self) -> str:
        """Changes when the state begins empty or by ``resume``; equal at all members. Empty before the state is
        here.
        """
        return self._calls.member.copy.generation

    @property
    def handed_over(self) -> bool | None:
        """After ``close``: whether a member that stays has the state, or this one never had it. ``None`` before.

        It is ``False`` if this was the last member, could reach no other, or has ended with an error.
        """
        return self._calls.handed_over

    @property
    def current(self) -> bool:
        """True while this copy has the state and follows the writes, as far as it knows. Only ``sync`` is sure."""
        return self._calls.current

    @property
    def common_version(self) -> int:
        """The lowest ``version`` among the members that are present."""
        return self._calls.member.common_version

    def check(self) -> None:
        """Raise ``Diverged`` if this copy is known to differ from the others. For reads that do not ``sync``."""
        if self._calls.diverged:
            raise Diverged(self._calls.diverged)

    def write(self, data: bytes, timeout: float | None = None, *, version: int = 0) -> Any:
        """Have ``data`` applied at all members. Return the result of ``apply`` when the write is confirmed.

        Raises ``OutdatedMember``, and writes nothing, while a member with a lower ``version`` is present.
        """
        return self._call(Calls.checked(data), timeout, version)

    def submit(self, data: bytes, *, version: int = 0) -> Future[Any]:
        """As ``write``, without waiting. The writes of one thread are applied in their order."""
        future = _Write()
        self._calls.start(Calls.checked(data), future.settle, version)
        return future

    def sync(self, timeout: float | None = None) -> None:
        """Return when this copy has every write that was confirmed anywhere before the call."""
        self._call(None, timeout)

    def resume(self, timeout: float | None = None) -> None:
        """As ``sync``, but if the newest state is lost, all members go on from their best copy."""
        member = self._calls.member
        member.resuming = not member.active
        try:
            self.sync(timeout)
        finally:
            member.resuming = False

    def close(self, *, timeout: float | None = FINISH_S) -> None:
        """Leave the group, after the submitted writes. If these fail, it raises their error then. Idempotent.

        It first waits until a member that stays has the state, unless that makes no progress for ``timeout``
        seconds (``None``: no limit). In a callback it cannot wait. ``handed_over`` tells the result.
        """
        seconds = seconds_to_wait(timeout)
        own_thread = threading.get_ident() == self._thread.ident
        try:
            if not own_thread and self._calls.error is None and self._calls.member.outbox.has_writes():
                self.sync(FINISH_S)
            if not own_thread:
                self._hand_over(seconds)
        finally:
            self._calls.begin_leaving()
            self._leave()
            if not own_thread:
                wait_until(self._ended.done, FINISH_S, self._ended)

    def _hand_over(self, seconds: float | None) -> None:
        calls, answers = self._calls, -1
        calls.begin_hand_over()
        while not calls.may_leave() and answers != calls.member.answers:
            answers = calls.member.answers
            wait_until(calls.may_leave, seconds, calls.stepped)

    def _call(self, data: bytes | None, timeout: float | None, version: int = 0) -> Any:
        if threading.get_ident() == self._thread.ident:
            raise RuntimeError("the replica's own thread would wait for itself: use submit() in a callback")
        seconds, reply, busy = seconds_to_wait(timeout), Reply(), self._calls.busy_s()
        call = self._calls.start(data, reply.settle, version, seconds is not None)
        try:
            if not wait_until(reply.done, seconds, reply):
                raise self._calls.timed_out(seconds or 0, busy)
        finally:
            call.given_up = True
        if reply.error is not None:
            raise reply.error
        return reply.result

    def _run(self) -> None:
        try:
            while not self._calls.succession.may_step():
                time.sleep(WAIT_S)
            while True:
                self._calls.step(wait=True)
        except BaseException as cause:  # noqa: BLE001 - the program's functions may raise anything; calls get it
            self._calls.end(cause)
            self._leave()
        finally:
            self._ended.settle(None, None)

    def _leave(self) -> None:
        with contextlib.suppress(VsyncError):  # each write has an answer of its own
            self._calls.group.leave()

    def _on_fork(self) -> None:
        self._ended.settle(None, None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object = None, *_: object) -> None:
        with contextlib.suppress(*([VsyncError, TimeoutError] if kind else [])):
            self.close()
