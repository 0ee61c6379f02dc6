"""The coordinator for ``vsync://``. The documentation of tooz describes its methods."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from datetime import datetime
from typing import TYPE_CHECKING, Any, TypeVar, cast

from tooz import ToozError, coordination, utils
from tooz.coordination import Characteristics, CoordAsyncResult
from tooz.partitioner import Partitioner

from dlm.client.session.held import Held
from dlm.tooz_driver.backend import Backend, Options, translated
from dlm.tooz_driver.encoding import Record
from dlm.tooz_driver.hub import Hub, at_hub
from dlm.tooz_driver.lock import VsyncLock
from dlm.tooz_driver.worker import Worker
from dlm.types.names import name_bytes
from vsync.flows.deadline import Deadline
from vsync.helpers.forked import close_in_child

if TYPE_CHECKING:
    from tooz.coordination import Capabilities  # since tooz 9


R = TypeVar("R")


class _Result(coordination.CoordinatorResult):  # type: ignore[type-arg]  # not generic before tooz 9
    def __init__(self, future: Future[Any], hub: Hub) -> None:
        super().__init__(future)
        self._hub = hub

    get = at_hub(coordination.CoordinatorResult.get)
    done = at_hub(coordination.CoordinatorResult.done)


class VsyncDriver(coordination.CoordinationDriverCachedRunWatchers):
    """Locks, groups and leaders in one lockspace. Any thread may use it."""

    #: No order of all operations is claimed, as a list of members does not show one moment.
    # The driver claims no consistency model: the changes of each lock and each member are totally ordered, but a
    # list of members or groups is not an atomic snapshot. In a network partition, the minority gets errors.
    CHARACTERISTICS = (
        Characteristics.DISTRIBUTED_ACROSS_THREADS,
        Characteristics.DISTRIBUTED_ACROSS_PROCESSES,
        Characteristics.DISTRIBUTED_ACROSS_HOSTS,
        Characteristics.NON_TIMEOUT_BASED,
    )

    def __init__(self, member_id: bytes, parsed_url: Any, options: dict[str, Any]) -> None:
        super().__init__(name_bytes(member_id), parsed_url, options)
        self._hub = Hub()
        self._given = parsed_url, options
        self._backend: Backend | None = None
        self._reset()
        close_in_child(self._reset)

    def _reset(self) -> None:
        """Forget memberships and terms: those of the parent process stay its own."""
        self._mutex = threading.RLock()
        self._watching = threading.RLock()  #: else two threads would report one event twice
        self._worker: Worker | None = None  #: a program that only locks needs none
        self._announced: dict[bytes, Held] = {}  #: by group: the last term whose callbacks have run

    @at_hub
    def _start(self) -> None:
        with translated():
            self._backend = Backend(Options.read(*self._given))

    @at_hub
    def stop(self) -> None:
        # tooz would leave by id, and so end the membership of a parent process or of a successor.
        if self._worker is not None and self._backend is not None:
            self._worker.stop(self._backend.options.timeout)
        self._joined_groups = set()
        super().stop()

    def _stop(self) -> None:
        with self._mutex:
            backend, worker, self._backend, self._worker = self._running(), self._worker, None, None
        backend.close()
        if worker is not None:
            worker.stop(0)  # another thread may have made it a moment ago

    def _running(self) -> Backend:
        if (backend := self._backend) is None:
            raise ToozError("this coordinator is not started")
        return backend

    @at_hub
    def _submit(self, call: Callable[[Worker], R]) -> CoordAsyncResult[R]:
        with self._mutex:
            self._worker = self._worker or Worker(self._running(), self._member_id)
            return _Result(self._worker.submit(call), self._hub)

    @at_hub
    def get_lock(self, name: bytes) -> VsyncLock:
        return VsyncLock(name, self._running, self._hub)

    # -- groups

    def create_group(self, group_id: bytes) -> CoordAsyncResult[None]:
        return self._submit(lambda worker: worker.groups.create(name_bytes(group_id)))

    def delete_group(self, group_id: bytes) -> CoordAsyncResult[None]:
        return self._submit(lambda worker: worker.members.delete_group(name_bytes(group_id)))

    def get_groups(self) -> CoordAsyncResult[list[bytes]]:
        return self._submit(lambda worker: worker.groups.all())

    def join_group(self, group_id: bytes, capabilities: Capabilities | None = None) -> CoordAsyncResult[None]:
        data, joined = _serialized(capabilities), self._joined_groups

        def join(worker: Worker) -> None:
            worker.members.join(name_bytes(group_id), data)
            joined.add(group_id)

        return self._submit(join)

    def leave_group(self, group_id: bytes) -> CoordAsyncResult[None]:
        def leave(worker: Worker) -> None:
            self._joined_groups.discard(group_id)
            worker.members.leave(name_bytes(group_id))

        return self._submit(leave)

    def update_capabilities(self, group_id: bytes, capabilities: Capabilities) -> CoordAsyncResult[None]:
        data = _serialized(capabilities)
        return self._submit(lambda worker: worker.members.update(name_bytes(group_id), data))

    def get_members(self, group_id: bytes) -> CoordAsyncResult[set[bytes]]:
        return self._submit(lambda worker: set(worker.members.all(name_bytes(group_id))))

    def get_members_with_capabilities(self, group_id: bytes) -> CoordAsyncResult[dict[bytes, Capabilities | None]]:
        group = name_bytes(group_id)
        return self._submit(
            lambda worker: {who: _capabilities(one) for who, one in worker.members.all(group).items()}
        )

    def get_member_capabilities(self, group_id: bytes, member_id: bytes) -> CoordAsyncResult[Capabilities | None]:
        group, member = name_bytes(group_id), name_bytes(member_id)
        return self._submit(lambda worker: _capabilities(worker.members.one(group, member)))

    def get_member_info(self, group_id: bytes, member_id: bytes) -> CoordAsyncResult[dict[str, Any]]:
        return self._submit(lambda worker: _info(worker.members.one(name_bytes(group_id), name_bytes(member_id))))

    @at_hub
    def join_partitioned_group(
        self, group_id: bytes, weight: int = 1, partitions: int = Partitioner.DEFAULT_PARTITION_NUMBER
    ) -> Partitioner:
        """A partitioner lists the members before it watches them. Make up for changes between these steps."""
        with self._watching:
            made = super().join_partitioned_group(group_id, weight, partitions)
            watched, listed = self._group_members[group_id], set(made.ring.nodes)
            if watched != listed:
                present = self.get_members_with_capabilities(group_id).get()
                for member in watched - listed:
                    has = present.get(member)
                    made.ring.add_node(member, has.get("weight", 1) if isinstance(has, dict) else 1)
                for former in listed - watched - set(present):
                    made.ring.remove_node(former)
            return made

    # -- watchers and leaders

    @at_hub
    def run_watchers(self, timeout: float | None = None) -> list[Any]:
        deadline = Deadline(timeout)
        if not self._watching.acquire(timeout=-1 if deadline.timeout is None else deadline.timeout):
            raise coordination.OperationTimedOut("another thread is running the watchers")
        try:
            results = super().run_watchers(deadline.rest())
        finally:
            self._watching.release()
        self._elect(deadline)
        return results

    @at_hub
    def run_elect_coordinator(self) -> None:
        self._elect(Deadline(None))

    def _elect(self, deadline: Deadline) -> None:
        for group_id, hooks in self._hooks_elected_leader.copy().items():
            if hooks and self._begins_term(name_bytes(group_id), deadline):
                hooks.run(coordination.LeaderElected(group_id, self._member_id))

    def _begins_term(self, group: bytes, deadline: Deadline) -> bool:
        """Campaign. True once for each term, also for one that was won after an earlier call had timed out."""
        if self._term(group) is None:
            self._submit(lambda worker: worker.leaders.campaign(group)).get(deadline.rest())
        with self._mutex:
            if (term := self._term(group)) is None or self._announced.get(group) is term:
                return False
            self._announced[group] = term
            return True

    def _term(self, group: bytes) -> Held | None:
        return None if (worker := self._worker) is None else worker.leaders.term(group)

    @at_hub
    def is_still_leader(self, group_id: bytes) -> bool:
        """True if this coordinator certainly leads at this moment. That takes no message. Other drivers lack it."""
        return self._term(name_bytes(group_id)) is not None

    def stand_down_group_leader(self, group_id: bytes) -> bool:
        return self._submit(lambda worker: worker.leaders.stand_down(name_bytes(group_id))).get()

    def get_leader(self, group_id: bytes) -> CoordAsyncResult[bytes]:
        """The result is ``None`` without a leader, as the tests of tooz demand."""
        return self._submit(lambda worker: cast(bytes, worker.leaders.leader(name_bytes(group_id))))


def _serialized(capabilities: Capabilities | None) -> bytes:
    data = utils.dumps(capabilities)
    utils.loads(data)  # tooz writes some that it cannot read, and those would fail in all other members
    return data


def _capabilities(record: Record) -> Capabilities | None:
    return cast("Capabilities | None", utils.loads(record.capabilities))


def _info(record: Record) -> dict[str, Any]:
    created, updated = (datetime.fromtimestamp(ns / 1e9) for ns in (record.created_ns, record.updated_ns))
    return {"capabilities": _capabilities(record), "created_at": created, "updated_at": updated}
