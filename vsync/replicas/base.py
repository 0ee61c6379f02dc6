"""What the replicas for threads and for asyncio have in common."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from vsync.client.connection import Connection
from vsync.client.membership import Membership
from vsync.errors import Diverged, NotMember
from vsync.helpers.timeouts import seconds_to_wait
from vsync.ipc.reply import Reply
from vsync.replicas.driver.environment import Runtime
from vsync.replicas.driver.flows import Driver
from vsync.replicas.driver.steps import Calls, Options, check_version, plain
from vsync.replicas.exiting import finish_at_exit
from vsync.replicas.importing import SnapshotPath
from vsync.replicas.link import Machine


class BaseReplica:
    """A replica has a driver once it is open. The coroutines of a replica for threads block, and never suspend."""

    def __init__(
        self,
        name: str,
        machine: Machine,
        permissions: int | None,
        reconnect: bool,
        version: int,
        path: SnapshotPath,
    ) -> None:
        plain(**machine._asdict())
        check_version(version)
        self.name = name  #: The name of the state.
        self._options = partial(Options.of, name, machine, permissions, reconnect, version, path)
        self._running: Driver | None = None

    @property
    def generation(self) -> str:
        """An identifier that changes when the state is created, or is resumed after a loss.

        It is the same at all members. It is an empty string until this member has the state.
        """
        return self._calls.member.generation if self._running else ""

    @property
    def handed_over(self) -> bool | None:
        """Whether all writes of this member were confirmed, or ``None`` before it is closed."""
        return self._calls.handed_over if self._running else None

    @property
    def current(self) -> bool:
        """Whether this copy has the state and is following the writes, as far as the replica knows.

        Only :meth:`~vsync.Replica.sync` guarantees that the copy is up to date.
        """
        return self._running is not None and self._calls.current

    @property
    def common_version(self) -> int:
        """The lowest ``version`` among the members that are currently connected."""
        return self._calls.member.common_version if self._running else 0

    def check(self) -> None:
        """Check for known divergence without waiting. Use this before a read that does not call ``sync``.

        Raises:
            Diverged: This copy is known to differ from the others.
        """
        if self._running is not None and self._calls.diverged:
            raise Diverged(self._calls.diverged)

    @property
    def _calls(self) -> Calls:
        return self._driver.calls

    @property
    def _driver(self) -> Driver:
        if self._running is None:
            raise NotMember(
                f"the replica of {self.name!r} is not open: use it in `async with`, or await its open()"
            )
        return self._running

    async def _open(
        self, node: Any, shared: Connection | None, new_connection: Callable[[Any, None], Connection],
        kind: type[Membership], runtime: Runtime,
    ) -> None:  # fmt: skip
        """Join the group and start. Without ``shared``, the connection of a client, the replica has its own."""
        options = self._options()
        connection = shared or (node if isinstance(node, Connection) else new_connection(node, None))
        join = connection.join_patiently if options.reconnect else connection.join
        try:
            group = await join(kind, self.name, options.data, options.permissions)
            self._running = driver = Driver(runtime, group, connection, options)
        except BaseException:
            if shared is None:
                connection.close_now()
            raise
        if shared is None:
            driver.ended.then(connection.close_now)
        runtime.start(driver.run())
        finish_at_exit(self._at_exit, driver.ended)

    def _close_when_finished(self) -> None:
        """The program has dropped this replica, so no caller can wait for its submitted writes."""
        if self._running is not None:
            self._running.leave_when_finished()

    def _at_exit(self, deadline: float) -> None:
        """Only report the open writes. To run an event loop again would also run the program's other tasks."""
        if self._calls.member.outbox.has_submitted_writes:
            self._calls.report_unconfirmed("its event loop has stopped: await close(), or use asyncio.run")

    async def _write(self, data: bytes, timeout: float | None, version: int = 0, shrinks: bool = False) -> Reply:
        self._check_caller()
        return await self._driver.call(Calls.checked(data), seconds_to_wait(timeout), version, shrinks)

    async def _decide(self, data: bytes, timeout: float | None, version: int, generation: str = "") -> Any:
        self._check_caller()
        return await self._driver.decide(Calls.checked(data), seconds_to_wait(timeout), version, generation)

    async def _sync(self, timeout: float | None) -> None:
        self._check_caller()
        result_of(await self._driver.call(None, seconds_to_wait(timeout)))

    async def _resume(self, timeout: float | None) -> None:
        self._check_caller()
        result_of(await self._driver.resume(seconds_to_wait(timeout)))

    def _check_caller(self) -> None:
        """Raise if the caller must not wait."""


def result_of(reply: Reply) -> Any:
    """Return the result of a call, or raise its error. That may be ``StopIteration``, so this is no coroutine."""
    if reply.error is not None:
        raise reply.error
    return reply.result
