"""A registry: who is there, and what each says about itself.

A registration is a lock in mode CR on ``NAME/registry``, whose label has its id and its data in JSON. It therefore
lives like a lock: it is kept across a restart of its daemon, and ends with its program.

A label never changes. To change the data, the registration takes a second lock and then releases the first, and
observers count only the newest lock of an id. The new label names the token of the first lock, to keep its place.

Invariant: after the first lock, only ``Registered._maintain`` takes and releases the locks of a registration. So
their tokens rise in the order of their data.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from operator import attrgetter
from typing import Any, Generic, NamedTuple, Self, TypeVar

from dlm.client.session import refusals
from dlm.client.session.core.lock_record import OWN_ACTS, Unlock
from dlm.client.session.flows import Claims, blocking_call
from dlm.client.session.handle import LockHandle
from dlm.client.session.lock_client import LockClient
from dlm.client.session.refusals import Title
from dlm.client.session.time_options import Keep
from dlm.client.session.with_blocks import Block
from dlm.errors import DLMError, ForkedProcess, InvalidRequest, LockTimeout, NotConnected, NotHeld
from dlm.recipes import pins
from dlm.recipes.copying import Portable, ProcessBound
from dlm.recipes.labelled import Labelled, Renewer, Setbacks, is_lost
from dlm.recipes.mistakes import needs_client
from dlm.recipes.observing import Observer, Picture, picture_of
from dlm.types.names import name_text
from dlm.types.recipe_names import REGISTRY_SUFFIX
from vsync.flows.deadline import FOREVER, GRACE_S, Deadline, Timeout, checked_timeout
from vsync.flows.flow import Cancellation, blocking, run
from vsync.ipc.reply import Reply, Signal

MAX_DATA = 1000  #: bytes of JSON
ID_BYTES = 8  #: random ones
RETRY_S = 0.5  #: after a registration was refused in the background


def _as_json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def checked_data(data: object) -> Any:
    """Return a copy of the data as observers will get it. Raises ``TypeError`` or ``InvalidRequest``."""
    try:
        size = len((text := _as_json(data)).encode())
    except (TypeError, ValueError) as error:
        kinds = "None, booleans, finite numbers, text, and lists and dictionaries of those"
        raise TypeError(f"the data of a registration travels as JSON, which has only {kinds}: {error}") from None
    if size > MAX_DATA:
        remedy = "store the rest in a dictionary"
        raise InvalidRequest(f"the data has {size} bytes of JSON, and the limit is {MAX_DATA}: {remedy}")
    return json.loads(text)


# -- what observers see


class Entry(NamedTuple):
    """One registration, as its newest lock describes it."""

    id: str
    since: int  #: the token of its first lock since its last loss
    fields: Mapping[str, Any]  #: its label: ``data``, and what shards add
    fence: int
    data_text: str  #: for comparisons, because Python takes 1 and True for equal


class Entries:
    """Turns the pictures of one observer into registrations. It decodes each label once."""

    def __init__(self) -> None:
        self._decoded: dict[int, Entry | None] = {}
        self._newest: dict[str, Entry] = {}

    def of(self, picture: Picture) -> list[Entry]:
        """Return the registrations, oldest first."""
        known = self._decoded
        self._decoded = {
            fence: known[fence] if fence in known else _decode(row["label"], fence)
            for fence, row in picture.holders.items()
            if "permit" not in row
        }
        # A lock can outlast its successor. It still counts, but must not bring back its older data.
        before, self._newest = self._newest, {}
        for each in filter(None, self._decoded.values()):
            other = self._newest.get(each.id) or before.get(each.id, each)
            self._newest[each.id] = other if other.fence > each.fence else each
        return sorted(self._newest.values(), key=attrgetter("since"))


def _decode(label: str, fence: int) -> Entry | None:
    """Any client may put any label on the name, and must not break the observers."""
    with suppress(ValueError, RecursionError):
        match json.loads(label):
            case {"id": str(name), "data": _} as fields if isinstance(since := fields.get("since", fence), int):
                return Entry(name, since, fields, fence, repr(fields["data"]))
    return None


# -- being registered


class Registered:
    """Keeps one id registered on a name, from ``begin`` until ``_abandon``."""

    def __init__(self, options: Labelled, key: bytes, title: Title, fields: dict[str, Any]) -> None:
        self.id = options.client._connection.random_bytes(ID_BYTES).hex()
        self.fields = fields  #: what its label should say. It is replaced, and never changed
        self._options, self._key, self._title = options, key, title
        self._driver = options.client._connection.driver()
        self.renewer = Renewer(options.client._connection)
        self.has_begun = False
        self._pid = os.getpid()
        self._published: dict[str, Any] | None = None  # the ``fields`` of the lock that it holds
        self._failure: DLMError | None = None  # of the last attempt
        self._changed = Signal()
        self._stop = Cancellation()
        self._ended = Reply()  # with the unlocks
        self._setbacks = Setbacks(f"{title.text} is missing or out of date")

    async def begin(self, claims: Claims, deadline: Deadline) -> None:
        """Take the first lock, and add this object to the claims."""
        client, first = self._options.client, Claims()
        claims += first, self
        try:
            held = await client._attempt(
                lambda session: self._options.take(
                    first, session, self._key, self._label(self.fields), self._title, deadline
                ),
                first, deadline, self._key,
            )  # fmt: skip
        except DLMError as error:
            refusals.in_terms_of(error, self._key, self._title)
            raise
        self._published, self.has_begun = self.fields, True
        self.renewer.add(held)
        self._driver.spawn(lambda: self._maintain(held))
        first.clear()

    def _label(self, fields: Mapping[str, Any], since: int = 0) -> str:
        return _as_json({"id": self.id, **fields, **({"since": since} if since else {})})

    def change(self, fields: dict[str, Any]) -> None:
        """Replace the fields. They are published in the background."""
        self.fields, self._failure = fields, None
        self._changed.notify()

    async def publish(self, fields: dict[str, Any], deadline: Deadline) -> None:
        """Replace the fields, and wait until observers can see these or later ones."""
        if self._pid != os.getpid():
            raise ForkedProcess(f"{self._title.text} belongs to the parent process; register again in the child")
        self.change(fields)

        def is_over() -> bool:
            return self._published is self.fields or self._failure is not None or self._ended.settled

        if not await self._driver.wait(is_over, deadline.patient().rest(), self._changed, self._ended):
            text = f"{self._title.text} was not updated within {deadline.timeout:g} s; the library keeps trying"
            raise LockTimeout(text, name=self._title.name, timeout=deadline.timeout, reason="no_quorum")
        if self._published is not self.fields:
            raise self._failure or NotConnected(f"{self._title.text} has ended, or its client was closed")

    async def _maintain(self, first: LockHandle) -> None:
        locks = [first]  # the one that it holds, and then the one that it requests
        try:
            await self._stop.run(self._driver, lambda: self._replace_locks(locks))
        finally:
            unlocks: list[Unlock] = []
            for held in locks:
                self.renewer.remove(held)
                unlocks += held._record.unlock(wait=held._loss_now() is None)
                held._push_out()
            self._ended.settle(unlocks, None)

    async def _replace_locks(self, locks: list[LockHandle]) -> None:
        since = locks[0].fence
        while await self._needs_another(locks[0]):
            claims, fields, old = Claims(), self.fields, locks[0]
            try:
                new = await self._take(claims, fields, old, since)
                locks.append(new)
                claims.clear()
            except DLMError as error:
                self._note_failure(error)
                claims._abandon()
                await pins.sleep(old._session, RETRY_S)
                continue
            finally:
                claims._abandon()
            since = json.loads(new._record.label or "").get("since", new.fence)
            self.renewer.add(new)
            self.renewer.remove(old)
            old._abandon()
            del locks[0]
            self._published = fields
            self._setbacks.clear()
            self._changed.notify()

    async def _needs_another(self, held: LockHandle) -> bool:
        """Wait until the lock is lost or out of date. Return False if the program has ended it."""
        signals = self._changed, held._record.observe(), held._session.changed.of_all
        await self._driver.wait(lambda: self._published is not self.fields or is_lost(held), None, *signals)
        if is_lost(held):
            self._published = None
        return not (self._options.client._connection.closed or held._record.lost in OWN_ACTS - {"purged"})

    async def _take(self, claims: Claims, fields: Mapping[str, Any], old: LockHandle, since: int) -> LockHandle:
        """After a loss, the others have already closed ranks, so the registration becomes the youngest."""
        if is_lost(old):
            old._abandon()
        return await self._options.client._attempt(
            lambda session: self._options.take(
                claims, session, self._key, self._label(fields, 0 if is_lost(old) else since), self._title, FOREVER
            ),
            waits=True,
        )

    def _note_failure(self, error: DLMError) -> None:
        refusals.in_terms_of(error, self._key, self._title)
        if not self._options.client._connection.closed:
            self._setbacks.note(error)
        self._failure = error
        self._changed.notify()

    def _abandon(self) -> None:
        self._stop.set()

    async def end(self) -> None:
        """Release the lock. Unless the cluster has an outage, observers can see that when this returns."""
        self._abandon()
        limit = Deadline(GRACE_S)
        if self._pid == os.getpid() and await self._driver.wait(self._ended.done, limit.rest(), self._ended):
            unlocks: Sequence[Unlock] = self._ended.result
            for reply, _ in unlocks:
                await self._driver.wait(reply.done, limit.rest(), reply)


class RegistrationBase(ProcessBound):
    """The logic that ``Registration`` and ``AsyncRegistration`` share."""

    def __init__(self, registry: RegistryBase[Any], data: object, timeout: Timeout) -> None:
        self._registry, self._timeout = registry, checked_timeout(timeout)
        self._data = checked_data(data)
        self._registered: Registered | None = None
        self._is_entered = False

    @property
    def id(self) -> str:
        """The key under which observers see this registration. It stays the same until the block ends."""
        return self._inside().id

    def _inside(self) -> Registered:
        if self._registered is None:
            raise NotHeld("a registration begins with its block: write `with registry.register(data) as me`")
        return self._registered

    async def _begin(self, claims: Claims) -> Self:
        was_entered, self._is_entered = self._is_entered, True
        if was_entered:
            raise RuntimeError("a registration can be entered only once; call register() again")
        registry = self._registry
        title = Title(registry.name, f"the registration in {name_text(registry.name)!r}")
        self._registered = Registered(registry._options, registry._key, title, {"data": self._data})
        await self._registered.begin(claims, Deadline(self._timeout))
        return self

    async def _update(self, data: object, timeout: Timeout = None) -> None:
        """Replace the data of this registration, and wait until observers can see that.

        It keeps its id and its place. If the call fails, the library still publishes the data as soon as it can.

        Args:
            data: See :meth:`dlm.Registry.register`.
            timeout: How many seconds to wait. ``None`` waits forever.

        Raises:
            LockTimeout: The data was not published in time.
            InvalidRequest: The data is too large, or the registry is full (code ``too_many``).
            NotConnected: The daemon is unavailable and the client no longer waits for it, or the block has ended.
            TypeError: JSON cannot represent the data.
        """
        await self._inside().publish({"data": checked_data(data)}, Deadline(timeout))

    def __repr__(self) -> str:
        where = name_text(self._registry.name)
        return f"<dlm.{type(self).__name__} {self._registered.id if self._registered else '(new)'} in {where!r}>"


class Registration(RegistrationBase, Block["Registration"]):
    """One entry of a :class:`~dlm.Registry`, which lasts for a ``with`` block.

    If the registration is lost during the block, the library logs that and registers it again. It then has the same
    :attr:`id`, and is the youngest.
    """

    update = blocking(RegistrationBase._update)

    def _enter(self, claims: Claims) -> Registration:
        return run(self._begin(claims))

    def _exit(self, value: Registration, error: BaseException | None) -> None:
        run(self._inside().end())


# -- the registry

R = TypeVar("R", bound=RegistrationBase)


class Members:
    """Follows a registry, until its ``claims`` are abandoned."""

    def __init__(self, registry: RegistryBase[Any]) -> None:
        self._observer, self._entries = Observer(registry._options.client, registry._key), Entries()
        self._last: list[tuple[str, str]] | None = None
        self.claims = self._observer.claims

    async def next(self) -> dict[str, Any]:
        """Return the members: the first time at once, then when they differ."""
        while True:
            entries = self._entries.of(await self._observer.next())
            if (texts := [(each.id, each.data_text) for each in entries]) != self._last:
                self._last = texts
                return _data_by_id(entries)


def _data_by_id(entries: Sequence[Entry]) -> dict[str, Any]:
    return {each.id: each.fields["data"] for each in entries}


class RegistryBase(Portable, Generic[R]):
    """The logic that ``Registry`` and ``AsyncRegistry`` share."""

    _registration_class: type[R]

    @needs_client("registry(name)")
    def __init__(
        self, client: LockClient[Any], name: str | bytes, max_pause: Timeout = None, keep: Keep = None
    ) -> None:
        self.name: bytes = refusals.recipe_name(name)  #: The name of the registry, as bytes.
        self._options = Labelled(client, max_pause, keep)
        self._key = self.name + REGISTRY_SUFFIX

    def register(self, data: object = None, timeout: Timeout = None) -> R:
        """Return a context manager that registers this program for the duration of its block.

        Entering the block waits until observers can see the registration. It raises the exceptions of
        :meth:`dlm.Client.acquire`, :exc:`~dlm.NotSupported` while a node runs release 0.7, and
        :exc:`~dlm.InvalidRequest` with the code ``too_many`` if the registry is full.

        Args:
            data: What observers see, such as an address. It travels as JSON of up to 1000 bytes, so a tuple arrives
                as a list, and the keys of a dictionary arrive as strings.
            timeout: How many seconds entering the block may take. ``None`` waits forever.

        Raises:
            InvalidRequest: The data is too large.
            TypeError: JSON cannot represent the data.
        """
        return self._registration_class(self, data, timeout)

    async def _members(self, claims: Claims) -> dict[str, Any]:
        """Return the data of each registration by its id, oldest first.

        The result includes every registration that had been confirmed before the call. The call takes no lock, and
        waits for a quorum only during a planned restart.

        Raises:
            NoQuorum: The node is not in the primary view.
            NotConnected: The daemon is unavailable.
        """
        with refusals.called(self._key, Title(self.name, f"the registry {name_text(self.name)!r}")):
            return _data_by_id(Entries().of(await picture_of(self._options.client, claims, self._key)))

    def __repr__(self) -> str:
        return f"<dlm.{type(self).__name__} {name_text(self.name)!r}>"


class Registry(RegistryBase[Registration]):
    """The programs that are registered under a name, returned by :meth:`dlm.Client.registry`.

    Example::

        import dlm

        locks = dlm.Client()
        workers = locks.registry("workers")
        with workers.register({"address": "10.0.0.7:8000"}) as me:
            print(workers.members()[me.id])
    """

    _registration_class = Registration
    members = blocking_call(RegistryBase._members)

    def watch(self) -> Iterator[dict[str, Any]]:
        """Yield what :meth:`~dlm.Registry.members` returns, at once and after each change, indefinitely.

        Changes in quick succession may be reported as one, and no result is older than the one before. During an
        outage of the daemon or the cluster, the iterator waits. Successive results share the data of unchanged
        registrations, so do not modify it.

        Raises:
            NotConnected: The daemon is unavailable and the client no longer waits for it, or the client is closed.
        """
        members = Members(self)
        try:
            while True:
                yield run(members.next())
        finally:
            members.claims._abandon()
