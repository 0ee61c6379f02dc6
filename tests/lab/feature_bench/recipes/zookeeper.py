"""The recipes of ZooKeeper, with kazoo at its leader. They are kazoo's own, unless plain znodes are faster."""

from __future__ import annotations

import logging
import os
import random
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import BadVersionError, NodeExistsError

from tests.lab.feature_bench.callers import VALUE, WAIT_S, Caller
from tests.lab.feature_bench.loads import ADDRESS, KEYS, VALUE_BYTES
from tests.lab.feature_bench.receipts import Receipts
from tests.lab.feature_bench.recipes.tooz_groups import ToozGroups
from tests.lab.lock_bench.peers.services import RETRY_S
from vsync.errors import VsyncError


class ZooKeeper(ToozGroups):
    """A program with one session."""

    def __init__(self, ports: Sequence[int]) -> None:
        self._port = leader(ports)
        self._client, self._tooz_url = connect(self._port), f"kazoo://127.0.0.1:{self._port}"

    def lock(self, caller: Caller) -> None:
        while caller.again():
            self._client.delete(self._take(self._client, *caller.names()))

    def contend(self, caller: Caller) -> None:
        lock = self._client.Lock(f"/{caller.name}")
        _repeat(caller, lambda: lock)

    def read_or_write(self, caller: Caller, writes: float) -> None:
        write, read = self._client.WriteLock(f"/{caller.name}"), self._client.ReadLock(f"/{caller.name}")
        _repeat(caller, lambda: write if random.random() < writes else read)

    def try_lock(self, caller: Caller) -> None:
        while caller.again():
            assert not _create(self._client, f"/{caller.name}")

    def keep_locked(self, caller: Caller) -> None:
        path = self._take(self._client, caller.name)
        caller.stay()
        self._client.delete(path)

    def update_value(self, caller: Caller) -> None:
        path = self._client.create(f"/{caller.name}", b"0")
        while caller.again():
            lock = self._take(self._client, f"{caller.name}/lock")
            self._set_and_release(path, b"%d" % (int(self._client.get(path)[0]) + 1), lock)

    def lock_all(self, caller: Caller, count: int) -> None:
        while caller.again():
            paths = [f"/{name}" for name in caller.names(count)]
            create, delete = self._client.transaction(), self._client.transaction()
            for path in paths:
                create.create(path, ephemeral=True)
                delete.delete(path)
            assert create.commit() == paths
            delete.commit()

    def connect_and_lock(self, caller: Caller) -> None:
        while caller.again():
            client = connect(self._port)
            self._take(client, *caller.names())
            client.stop()
            client.close()

    def semaphore(self, caller: Caller, permits: int) -> None:
        semaphore = self._client.Semaphore(f"/{caller.name}", max_leases=permits)
        _repeat(caller, lambda: semaphore)

    def leave_one_permit(self, caller: Caller, permits: int) -> None:
        taken = [self._client.Semaphore(f"/{caller.name}", max_leases=permits) for _ in range(permits - 1)]
        for semaphore in taken:
            semaphore.acquire()
        caller.stay()
        for semaphore in taken:
            semaphore.release()

    def barrier(self, caller: Caller, parties: int) -> None:
        """The version of a znode counts the arrivals. The last party creates the znode that the others watch."""
        self._client.ensure_path(path := f"/{caller.name}")
        while caller.again():
            opened = f"{path}/{caller.operations}"
            if self._client.set(path, b"").version % parties:
                self._wait_for(opened)
            else:
                self._client.create(opened)

    def campaign(self, caller: Caller) -> None:
        lock = self._client.Election(f"/{caller.name}", "bench").lock
        _repeat(caller, lambda: lock)

    def lead(self, caller: Caller) -> None:
        """The identity is in the znode's name. kazoo's ``contenders`` needs another round trip for each one."""
        path = self._client.create(f"/{caller.name}/bench-", ephemeral=True, sequence=True, makepath=True)
        caller.stay()
        self._client.delete(path)

    def ask_for_leader(self, caller: Caller) -> None:
        while caller.again():
            self._client.sync_async(path := f"/{caller.name}")
            assert min(self._client.get_children(path), key=lambda child: child.rpartition("-")[2])

    def register(self, caller: Caller, observers: int) -> None:
        """The address is in the znode's name, so observers need not read its data."""
        with closing(Receipts(caller, observers)) as receipts:
            receipts.listen()
            while caller.again():
                path = self._client.create(f"/{caller.name}/{ADDRESS}", ephemeral=True)
                receipts.wait()
                self._client.delete(path)
                receipts.wait()

    def observe(self, caller: Caller, observers: int) -> None:
        """Each observer has a session, because a session gets only one notification for all its watches."""

        def on_children(children: list[str], event: object) -> None:
            if event and not caller.turn.over.done():
                receipts.note_change()

        self._client.ensure_path(path := f"/{caller.name}")
        with ExitStack() as stack:
            receipts = stack.enter_context(closing(Receipts(caller, observers)))
            for _ in range(observers):
                client = stack.enter_context(closing(connect(self._port)))
                stack.callback(client.stop)
                client.ChildrenWatch(path, on_children, send_event=True)
            caller.stay()

    def once_per(self, caller: Caller, periods_per_call: int) -> None:
        path = self._client.create(f"/{caller.name}")
        while caller.again():
            period = b"%d" % (caller.operations * periods_per_call)
            if self._latest(path) != period:
                lock = self._take(self._client, f"{caller.name}/lock")
                assert self._client.get(path)[0] != period
                self._set_and_release(path, period, lock)

    def count(self, caller: Caller) -> None:
        """The counter is the version of a znode. kazoo's counter reads, writes, and retries after a conflict."""
        self._client.ensure_path(path := f"/{caller.name}")
        while caller.again():
            caller.turn.record.numbers.append(self._client.set(path, b"").version)

    def read_counter(self, caller: Caller) -> None:
        self._client.set(path := self._client.create(f"/{caller.name}"), b"")
        while caller.again():
            self._client.sync_async(path)
            assert self._client.exists(path).version == 1

    def create_counters(self, caller: Caller, first: int, stop: int) -> None:
        while caller.again():
            for name in caller.counters(first, stop):
                self._client.create(f"/{name}")

    def count_any(self, caller: Caller, count: int) -> None:
        while caller.again():
            self._client.set(f"/{caller.any_counter(count)}", b"")

    def write(self, caller: Caller, size: int = VALUE_BYTES, keys: int = KEYS) -> None:
        """Each caller has one znode, because a znode must be created before it can be set."""
        path, value = self._client.create(f"/{caller.name}-", sequence=True), os.urandom(size)
        while caller.again():
            self._client.set(path, value)

    def read(self, caller: Caller) -> None:
        path = self._client.create(f"/{caller.name}", VALUE)
        while caller.again():
            assert self._latest(path) == VALUE

    def commit(self, caller: Caller, count: int) -> None:
        paths = [self._client.create(f"/{caller.name}-{number}") for number in range(count)]
        while caller.again():
            transaction = self._client.transaction()
            for path in paths:
                transaction.set_data(path, VALUE, version=caller.operations)
            assert transaction.commit()[-1].version == caller.operations + 1

    def modify(self, caller: Caller) -> None:
        """The caller remembers the znode, and reads it only after a conflict."""
        self._client.ensure_path(path := f"/{caller.name}")
        version = number = 0
        while caller.again():
            while True:
                try:
                    version = self._client.set(path, b"%d" % (number + 1), version).version
                    break
                except BadVersionError:
                    value, found = self._client.get(path)
                    version, number = found.version, int(value)
            caller.turn.record.numbers.append(number := number + 1)

    def _latest(self, path: str) -> bytes:
        """A read is only up to date after a ``sync``. Both are sent together."""
        self._client.sync_async(path)
        value: bytes = self._client.get(path)[0]
        return value

    def _take(self, client: KazooClient, name: str) -> str:
        """Lock a name that is rarely contended, and return the path whose deletion releases it."""
        while not _create(client, path := f"/{name}"):
            time.sleep(RETRY_S)
        return path

    def _set_and_release(self, path: str, value: bytes, lock: str) -> None:
        with self._client.transaction() as transaction:
            transaction.set_data(path, value)
            transaction.delete(lock)

    def _wait_for(self, path: str) -> None:
        created = threading.Event()
        assert self._client.exists(path, lambda _: created.set()) or created.wait(WAIT_S)


def connect(port: int) -> KazooClient:
    """Return a client with a new session."""
    logging.getLogger("kazoo").setLevel(logging.CRITICAL)
    client = KazooClient(f"127.0.0.1:{port}")
    client.start(WAIT_S)
    return client


def leader(ports: Sequence[int]) -> int:
    """Return the port of the leader. Raises ``VsyncError``."""
    for port in ports:
        with closing(connect(port)) as client:
            leads = "Mode: leader" in client.command(b"srvr")
            client.stop()
        if leads:
            return port
    raise VsyncError("ZooKeeper has no leader")


def _create(client: KazooClient, path: str) -> bool:
    try:
        client.create(path, ephemeral=True)
    except NodeExistsError:
        return False
    return True


def _repeat(caller: Caller, choose: Callable[[], Any]) -> None:
    while caller.again():
        with choose():
            caller.hold()
