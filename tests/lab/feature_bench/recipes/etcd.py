"""The recipes of etcd, over gRPC to its leader.

They are transactions and watches, with waiters in the order of their revisions as in etcd's recipes for Go. Its own
services for locks and elections hand over more slowly, because each waiter starts a new watch. The field numbers
are those of ``rpc.proto``, ``v3lock.proto`` and ``v3election.proto``.
"""

from __future__ import annotations

import itertools
import os
import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from urllib.parse import urlencode

import grpc

from tests.lab.feature_bench.callers import VALUE, WAIT_S, Caller
from tests.lab.feature_bench.loads import ADDRESS, GROUP, KEYS, VALUE_BYTES
from tests.lab.feature_bench.receipts import Receipts
from tests.lab.feature_bench.recipes.tooz_groups import ToozGroups
from tests.lab.lock_bench.peers.certificate import Tls
from tests.lab.lock_bench.peers.etcd import LEASE_S
from tests.lab.lock_bench.peers.etcd_grpc import EtcdGrpc, key_range, new_channel, succeeded
from tests.lab.lock_bench.peers.protobuf import field, fields, first
from tests.lab.lock_bench.peers.services import RETRY_S

Admitted = Callable[[Mapping[bytes, None]], Iterable[bytes]]  #: selects the holders from the keys of a queue

READER, WRITER = b"/r", b"/w"
TRANSACTION, RANGE, PUT = "/etcdserverpb.KV/Txn", "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Put"
VERSION, SAME_VALUE = 0, 3  #: of ``Compare.target``


class Etcd(ToozGroups):
    """A program with one connection."""

    def __init__(self, ports: Sequence[int], tls: Tls | None) -> None:
        self._etcd, self._tls = EtcdGrpc(ports, RETRY_S, tls), tls
        options = {"api_version": "v3", "membership_timeout": LEASE_S}
        if tls:
            options |= {"ca_cert": tls.certificate, "cert_cert": tls.certificate, "cert_key": tls.key}
        self._tooz_url = f"etcd3+{'https' if tls else 'http'}://127.0.0.1:{self._etcd.port}?{urlencode(options)}"

    def lock(self, caller: Caller) -> None:
        while caller.again():
            self._etcd.acquire(*caller.names()).release()

    def contend(self, caller: Caller) -> None:
        self.semaphore(caller, 1)

    def read_or_write(self, caller: Caller, writes: float) -> None:
        def admitted(keys: Mapping[bytes, None]) -> list[bytes]:
            return [*itertools.takewhile(lambda key: key.startswith(name + READER), keys)] or [*keys][:1]

        name, queue = caller.name.encode(), self._queue(caller, admitted)
        while caller.again():
            is_writer = random.random() < writes
            key = queue.enter(WRITER, b"/", 1) if is_writer else queue.enter(READER, WRITER, 0)
            caller.hold()
            self._etcd.release(key)
        queue.leave(caller)

    def try_lock(self, caller: Caller) -> None:
        while caller.again():
            assert not self._etcd.create([caller.name.encode()])

    def keep_locked(self, caller: Caller) -> None:
        held = self._etcd.acquire(caller.name)
        caller.stay()
        held.release()

    def update_value(self, caller: Caller) -> None:
        while caller.again():
            held = self._etcd.acquire(f"{caller.name}/lock")
            number = int(self._value(caller.name) or 0)
            self._etcd.transact(_put(caller.name.encode(), b"%d" % (number + 1)), _delete(held.key))

    def lock_all(self, caller: Caller, count: int) -> None:
        while caller.again():
            keys = [name.encode() for name in caller.names(count)]
            while not self._etcd.create(keys):
                time.sleep(RETRY_S)
            self._etcd.transact(*map(_delete, keys))

    def connect_and_lock(self, caller: Caller) -> None:
        while caller.again():
            with new_channel(self._etcd.port, self._tls) as channel:
                lease = first(channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")(field(1, 10)), 2)
                channel.unary_unary("/v3lockpb.Lock/Lock")(field(1, caller.names()[0].encode()) + field(2, lease))
                channel.unary_unary("/etcdserverpb.Lease/LeaseRevoke")(field(1, lease))

    def semaphore(self, caller: Caller, permits: int) -> None:
        queue = self._queue(caller, lambda keys: itertools.islice(keys, permits))
        while caller.again():
            key = queue.enter(b"/", b"/", permits)
            caller.hold()
            self._etcd.release(key)
        queue.leave(caller)

    def leave_one_permit(self, caller: Caller, permits: int) -> None:
        prefix = f"{caller.name}/".encode()
        self._etcd.create(b"%s%d" % (prefix, number) for number in range(permits - 1))
        caller.stay()
        self._etcd.transact(field(3, key_range(prefix)))

    def barrier(self, caller: Caller, parties: int) -> None:
        """Each party adds a key and counts. The last one writes the key that all of them watch."""
        opened = f"{caller.name}/open".encode()
        watch = self._etcd.watch(opened)
        while caller.again():
            prefix = f"{caller.name}/{caller.operations}/".encode()
            if _add_and_count(self._etcd, _unique(prefix), prefix) == parties:
                self._etcd.transact(_put(opened, b""), field(3, key_range(prefix)))
            next(watch)
        watch.cancel()

    def campaign(self, caller: Caller) -> None:
        self.semaphore(caller, 1)

    def lead(self, caller: Caller) -> None:
        request = field(1, caller.name.encode()) + field(2, self._etcd.lease)
        term = first(self._etcd.call("/v3electionpb.Election/Campaign", request), 2)
        caller.stay()
        self._etcd.call("/v3electionpb.Election/Resign", field(1, term))

    def ask_for_leader(self, caller: Caller) -> None:
        while caller.again():
            assert first(self._etcd.call("/v3electionpb.Election/Leader", field(1, caller.name.encode())), 2)

    def register(self, caller: Caller, observers: int) -> None:
        """A registration is a key under the lease that the program already has."""
        with closing(Receipts(caller, observers)) as receipts:
            receipts.listen()
            while caller.again():
                key = _unique(f"{caller.name}/".encode())
                self._etcd.call(PUT, field(1, key) + field(2, ADDRESS.encode()) + field(3, self._etcd.lease))
                receipts.wait()
                self._etcd.release(key)
                receipts.wait()

    def send(self, caller: Caller, count: int) -> None:
        """The messages are the events of one transaction, which arrive together and are not decoded."""
        prefix = f"{caller.name}/".encode()
        watch = self._etcd.watch(prefix)
        while caller.again():
            self._etcd.transact(*(_put(b"%s%d" % (prefix, number), VALUE) for number in range(count)))
            next(watch)
        watch.cancel()

    def listen(self, caller: Caller, count: int) -> None:
        with self._watching(caller.name):
            caller.stay()

    def once_per(self, caller: Caller, periods_per_call: int) -> None:
        """The record is read again under the lock, because another caller may have run the job meanwhile."""
        while caller.again():
            period = b"%d" % (caller.operations * periods_per_call)
            if self._value(caller.name) != period:
                held = self._etcd.acquire(f"{caller.name}/lock")
                assert self._value(caller.name) != period
                self._etcd.transact(_put(caller.name.encode(), period), _delete(held.key))

    def count(self, caller: Caller) -> None:
        while caller.again():
            caller.turn.record.numbers.append(self._etcd.add(caller.name))

    def read_counter(self, caller: Caller) -> None:
        self._etcd.add(caller.name)
        while caller.again():
            assert first(self._etcd.get(caller.name), 2, 4) == 1

    def create_counters(self, caller: Caller, first: int, stop: int) -> None:
        while caller.again():
            for name in caller.counters(first, stop):
                self._etcd.add(name)

    def count_any(self, caller: Caller, count: int) -> None:
        while caller.again():
            assert self._etcd.add(caller.any_counter(count)) > 1

    def write(self, caller: Caller, size: int = VALUE_BYTES, keys: int = KEYS) -> None:
        value = os.urandom(size)
        while caller.again():
            self._etcd.put(f"{caller.row}/{random.randrange(keys)}", value)

    write_to_all = write

    def follow(self, caller: Caller) -> None:
        with self._watching(caller.row):
            caller.stay()

    def notify(self, caller: Caller, members: int) -> None:
        with closing(Receipts(caller, members)) as receipts:
            receipts.listen()
            while caller.again():
                self._etcd.put(f"{caller.name}/0", b"%d" % caller.operations)
                receipts.wait()

    def await_changes(self, caller: Caller, members: int) -> None:
        """Each response has one event, because the writer waits for all members."""
        with (
            closing(Receipts(caller, members)) as receipts,
            self._watching(caller.name, members, lambda response: receipts.note_change()),
        ):
            caller.stay()

    watch_as_members = watch_one_copy = observe = await_changes

    def commit(self, caller: Caller, count: int) -> None:
        """The two transactions that alternate are encoded beforehand."""
        keys = [f"{caller.name}/{number}".encode() for number in range(count)]
        one, other = ({key: os.urandom(VALUE_BYTES) for key in keys} for _ in range(2))
        self._etcd.transact(*itertools.starmap(_put, one.items()))
        requests = [
            b"".join(field(1, field(2, SAME_VALUE) + field(3, key) + field(7, old[key])) for key in keys)
            + b"".join(field(2, _put(key, new[key])) for key in keys)
            for old, new in ((one, other), (other, one))
        ]
        while caller.again():
            assert succeeded(self._etcd.call(TRANSACTION, requests[caller.operations % 2]))

    def modify(self, caller: Caller) -> None:
        """It needs no read: the caller remembers the key, and a transaction that fails returns the newer one."""
        key, version, number = caller.name.encode(), 0, 0
        otherwise = field(3, field(1, field(1, key)))
        while caller.again():
            while True:
                condition = field(1, field(2, VERSION) + field(3, key) + field(4, version))
                write = field(2, _put(key, b"%d" % (number + 1)))
                if succeeded(response := self._etcd.call(TRANSACTION, condition + write + otherwise)):
                    break
                found = fields(first(response, 3, 1, 2))
                version, number = found[4][0], int(found[5][0])
            version, number = version + 1, number + 1
            caller.turn.record.numbers.append(number)

    def fill_prefixes(self, caller: Caller, groups: int) -> None:
        while caller.again():
            for prefix in map(caller.prefix, range(groups)):
                self._etcd.transact(*(_put(f"{prefix}{number}".encode(), VALUE) for number in range(GROUP)))

    def read_prefix(self, caller: Caller, groups: int) -> None:
        """The response is not decoded. Its last field is the number of keys."""
        count = field(4, GROUP)
        while caller.again():
            prefix = caller.prefix(random.randrange(groups)).encode()
            assert self._etcd.call(RANGE, key_range(prefix)).endswith(count)

    def read(self, caller: Caller) -> None:
        self._etcd.put(caller.name, VALUE)
        while caller.again():
            assert VALUE in self._etcd.get(caller.name)

    @contextmanager
    def _watching(
        self, name: str, count: int = 1, handle: Callable[[bytes], None] = lambda response: None
    ) -> Iterator[None]:
        watches = [self._etcd.watch(f"{name}/".encode()) for _ in range(count)]
        for watch in watches:
            _follow(watch, handle)
        yield
        for watch in watches:
            watch.cancel()

    def _value(self, name: str) -> bytes | None:
        value: bytes | None = first(self._etcd.get(name), 2, 5)
        return value

    def _queue(self, caller: Caller, admitted: Admitted) -> _Queue:
        queue = caller.turn.shared(lambda: _Queue(self._etcd, caller.name.encode(), admitted))
        queue.users.add(caller)
        return queue


class _Queue:
    """The keys of a name in the order of their creation. A program has one watch, from its first wait on."""

    def __init__(self, etcd: EtcdGrpc, name: bytes, admitted: Admitted) -> None:
        self._etcd, self._name, self._admitted = etcd, name, admitted
        self._mutex = threading.Lock()
        self._keys: dict[bytes, None] = {}
        self._waiters: dict[bytes, threading.Event] = {}
        self._watch: grpc.Future | None = None
        self.users: set[Caller] = set()

    def enter(self, kind: bytes, rivals: bytes, room: int) -> bytes:
        """Add a key, and return it when it is admitted. That needs no watch with at most ``room`` rivals."""
        key = _unique(self._name + kind)
        if _add_and_count(self._etcd, key, self._name + rivals) > room:
            with self._mutex:
                if self._watch is None:
                    self._start_watch()
                self._waiters[key] = admitted = threading.Event()
                self._wake()
            assert admitted.wait(WAIT_S)
        return key

    def leave(self, caller: Caller) -> None:
        self.users.remove(caller)
        if self._watch is not None and not self.users:
            self._watch.cancel()

    def _start_watch(self) -> None:
        prefix = self._name + b"/"
        response = fields(self._etcd.call(RANGE, key_range(prefix)))
        pairs = sorted(map(fields, response[2]), key=lambda pair: pair[2])
        self._keys = {pair[1][0]: None for pair in pairs}
        self._watch = self._etcd.watch(prefix, first(response[1][0], 3) + 1)
        _follow(self._watch, self._apply)

    def _apply(self, response: bytes) -> None:
        with self._mutex:
            for event in map(fields, fields(response)[11]):
                key = first(event[2][0], 1)
                if event[1]:
                    del self._keys[key]
                else:
                    self._keys[key] = None
            self._wake()

    def _wake(self) -> None:
        for key in self._waiters.keys() & self._admitted(self._keys):
            self._waiters.pop(key).set()


def _follow(watch: Iterable[bytes], handle: Callable[[bytes], None]) -> None:
    def until_cancelled() -> None:
        with suppress(grpc.RpcError):
            for response in watch:
                handle(response)

    threading.Thread(target=until_cancelled, daemon=True).start()


def _add_and_count(etcd: EtcdGrpc, key: bytes, prefix: bytes) -> int:
    """Create a key, and return how many keys have the prefix then."""
    count = field(1, key_range(prefix) + field(9, True))
    response = etcd.transact(field(2, field(1, key) + field(3, etcd.lease)), count)
    return first(fields(response)[3][1], 1, 4) or 0


def _unique(prefix: bytes) -> bytes:
    return prefix + os.urandom(8).hex().encode()


def _put(key: bytes, value: bytes) -> bytes:
    return field(2, field(1, key) + field(2, value))


def _delete(key: bytes) -> bytes:
    return field(3, field(1, key))
