"""Lists, exports, imports and deletes states, without a program that understands them. The calls block."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Iterator
from io import BytesIO
from typing import Any, NamedTuple

import msgpack

from vsync.client.client import Client, Embedded, connect
from vsync.client.session_groups import UNOWNED
from vsync.errors import NotConnected, RequestFailed, SnapshotError
from vsync.flows.server_exit import call_unless_exiting, server_is_exiting
from vsync.helpers.timeouts import countdown, seconds_to_wait
from vsync.ipc.channel import Channel
from vsync.replicas.importing import exported, stream
from vsync.replicas.link import FIRST_PAUSE_S, LONGEST_PAUSE_S, NOWHERE, Answer, Place
from vsync.replicas.offers import Reach
from vsync.replicas.upload import Contents, pieces_of
from vsync.services.states.kinds import UNKNOWN, kind_of, upload_id
from vsync.services.states.messages import REPLACING
from vsync.types.status.replicas import StateRow

_DELAYS = ("wait", "again", "backpressure", "busy")


def delete_state(
    node: Client | Embedded | str | os.PathLike[str] | None, name: str, *, timeout: float | None = None
) -> bool:
    """Delete a replicated state from the nodes, so that the next program creates it again.

    The calls of members that still have it open raise :exc:`~vsync.NotMember`. A deletion does not end a loss:
    the name raises :exc:`~vsync.StateLost` until ``resume()``, an import or ``vsync recover``. With asyncio, pass a
    URL or a node to ``asyncio.to_thread``.

    Args:
        node: A :class:`~vsync.Client`, an embedded :class:`~vsync.Node`, or what :func:`~vsync.connect` takes.
        name: The name of the state.
        timeout: How many seconds to wait. ``None`` sets no limit.

    Returns:
        Whether the state existed.

    Raises:
        RequestFailed: This user may not write to the state (code ``denied``), or another program has created
            or resumed it during the call (``overtaken``).
        TimeoutError: The call did not complete in time. The state may still be deleted.
        NotConnected: The daemon is unavailable.
    """
    if not isinstance(node, Client | Embedded | str | os.PathLike | None):
        remedy = "with asyncio, await asyncio.to_thread(vsync.delete_state, url, name)"
        raise TypeError(f"expected a blocking vsync.Client, a Node or a URL, not {type(node).__name__}; {remedy}")
    with contextlib.nullcontext(node) if isinstance(node, Client) else connect(node) as client:
        rest, channel = countdown(timeout), client._session().channel
        generation = tuple(_ask(channel, "delete", {"group": name}, timeout)["generation"])
        _ask(channel, "delete", {"group": name, "generation": generation}, rest())
        return generation != NOWHERE


def ask(client: Client, verb: str, args: Answer, timeout: float | None, delays: tuple[str, ...] = _DELAYS) -> Any:
    """Send a request, and repeat it for as long as the node says to wait."""
    return _ask(client.channel, verb, args, timeout, delays)


def _ask(
    channel: Channel, verb: str, args: Answer, timeout: float | None, delays: tuple[str, ...] = _DELAYS
) -> Any:
    rest, pause, why = countdown(timeout), FIRST_PAUSE_S, ""
    while True:
        try:
            seconds = None if rest() is None else max(rest() or 0, LONGEST_PAUSE_S)
            return call_unless_exiting(channel, "states", verb, args, seconds)
        except RequestFailed as error:
            if error.code not in delays:
                raise
            why = error.message
        except TimeoutError:
            why = "its node is partitioned, or most disks are slow; see vsync check"
        if rest() == 0:
            raise TimeoutError(f"the nodes have not answered within {seconds_to_wait(timeout):g} s: {why}")
        if pause == LONGEST_PAUSE_S and server_is_exiting():
            raise NotConnected(f"this call no longer waits, because the server was told to exit: {why}")
        time.sleep(pause)
        pause = min(2 * pause, LONGEST_PAUSE_S)


def list_states(client: Client, timeout: float) -> tuple[list[StateRow], str]:
    """Return the states that this user may read, and why others may be missing altogether."""
    rows: list[StateRow] = []
    while True:
        page = ask(client, "ls", {"after": rows[-1]["name"] if rows else ""}, timeout)
        rows += ({"kind": UNKNOWN} | row for row in page["states"])  # a daemon of 0.7.0 does not tell it
        if not page["more"]:
            return rows, page["doubt"]


class Follower:
    """Makes the requests of a member, and reads none of its events."""

    def __init__(self, client: Client, name: str, timeout: float) -> None:
        self._client, self._name, self._timeout = client, name, timeout
        self.group = client.join(name, permissions=UNOWNED, receive=False, timeout=timeout)

    def follow(self, **args: Any) -> Answer:
        """Return a plan."""
        answer: Answer = ask(
            self._client, "follow", {"group": self._name, "writer": b"admin", **args}, self._timeout
        )
        return answer

    def ask(self, verb: str, **args: Any) -> Any:
        """Raises ``RequestFailed`` with the code ``again`` if it must follow again."""
        delays = tuple(code for code in _DELAYS if code != "again")
        return ask(self._client, verb, {"group": self._name, **args}, self._timeout, delays)


class Export(NamedTuple):
    """A state with all its confirmed writes."""

    chunks: Iterator[bytes]  #: the contents of a snapshot file
    cluster: str
    generation: Place
    lost: str  #: why the state may lack some writes


def export_state(client: Client, name: str, timeout: float) -> Export:
    """Fetch a state from the nodes, while its members may continue to write."""
    return _export_with(Follower(client, name, timeout), name)


def _export_with(follower: Follower, name: str) -> Export:
    plan, kind, pieces, queued = fetch_state(follower, name)
    place = plan["since"][0], plan["since"][1], plan["since"][2] + 1
    cluster, generation = plan["cluster"], tuple(plan["generation"])
    access = plan.get("access", ())  # a node of 0.7.0 does not tell it
    chunks = exported(name, cluster, place, plan["version"], pieces, queued, generation, access, kind)
    return Export(chunks, cluster, generation, plan["lost"])


class Fetched(NamedTuple):
    """All that a member would load and apply."""

    plan: Answer  #: the last one
    kind: str
    pieces: list[bytes]  #: of the checkpoint
    queued: list[list[bytes]]  #: the batches of writes that follow it


def fetch_state(follower: Follower, name: str) -> Fetched:
    """Read a state from the nodes. Nothing is created or written."""
    blocks: dict[bytes, bytes] = {}
    while True:
        try:
            return _fetch(follower, name, blocks)
        except RequestFailed as error:
            if error.code not in ("again", "gone"):
                raise


def _fetch(follower: Follower, name: str, blocks: dict[bytes, bytes]) -> Fetched:
    def fetch(key: bytes) -> bytes:
        return blocks.get(key) or blocks.setdefault(key, follower.ask("block", key=key)["data"])

    plan = follower.follow()
    if not plan["exists"]:
        raise RequestFailed("unknown", f"there is no state {name!r}")
    checkpoint, history = plan["checkpoint"], {"generation": plan["generation"], "reloads": plan["reloads"]}
    pieces, index = list(map(fetch, checkpoint["pieces"])), checkpoint["base"]
    split = len(pieces) - checkpoint["extra"]
    queued = [[write] for write in msgpack.Unpacker(BytesIO(b"".join(pieces[split:])), max_buffer_size=0)]
    while True:
        for data in (*map(fetch, plan["blocks"]), plan["tail"]):
            for number, writer, _, _, writes in msgpack.Unpacker(BytesIO(data)):
                queued += [writes] if writer and writes and number > index else []
                index = max(index, number)
        if not plan["last"]:
            return Fetched(plan, kind_of(checkpoint["id"]), pieces[:split], queued)
        plan = follower.follow(index=index, **history)
        if not plan["exists"] or "checkpoint" in plan:
            raise RequestFailed("again")


class ImportOptions(NamedTuple):
    """Each field that is ``None`` has the file's value."""

    name: str | None = None
    owner: tuple[int, int] | None = None  #: user and group
    permissions: int | None = None
    #: Allows replacing a state. It gets that state's export, and must store it before it returns.
    save_replaced: Callable[[Export], None] | None = None


def import_state(client: Client, path: str, options: ImportOptions, timeout: float) -> tuple[str, str]:
    """Store the state of a file, whether or not that is the newest. Return its name, and a note for people."""
    try:
        file, content = stream(path)
    except OSError as error:
        raise SnapshotError(f"{path} cannot be read: {error.strerror}") if error.errno else error from None
    name = file.name if options.name is None else options.name
    upload = Import(Follower(client, name, timeout), name, file.kind, options.save_replaced)
    answer, note = upload.follow(), ""
    owner, permissions = (None, None) if file.access is None else (file.access[:2], file.access[2])
    if not answer.get("may_set_owner"):
        if options.owner:
            raise RequestFailed(
                "denied", "only an operator can choose the owner, and only at a node of 0.8.0 or later"
            )
        if owner is not None and owner != (os.geteuid(), os.getegid()):
            note = f"The file's owner is {owner[0]}:{owner[1]}. An operator can restore that with vsync states set."
        owner, permissions = None, None if answer["exists"] else permissions
    elif file.access is None and not answer["exists"] and not options.owner:
        note = "The file names no owner, so the state is yours. Give it to its programs with vsync states set."
    origin, owner = {"since": answer["since"], "version": file.version}, options.owner or owner
    upload.run(content(), origin, owner, options.permissions or permissions)
    return name, note


class Import:
    """Programs see the previous state, or none, until the last step begins the new generation."""

    def __init__(
        self, follower: Follower, name: str, kind: str, save_replaced: Callable[[Export], None] | None
    ) -> None:
        self._follower, self._name, self._save_replaced = follower, name, save_replaced
        self._kind = kind
        self._upload = upload_id(REPLACING + os.urandom(4), kind)

    def follow(self) -> Answer:
        """Return a plan, unless the state is one that must not be replaced."""
        answer = self._follower.follow()
        if answer["exists"] and self._save_replaced is None:
            remedy = "add --replace, which first saves it to a file, or choose another name"
            raise RequestFailed("exists", f"the state {self._name!r} exists; {remedy}")
        kind = kind_of(answer["checkpoint"]["id"]) if answer["exists"] else UNKNOWN
        if UNKNOWN not in (kind, self._kind) and kind != self._kind:  # its programs would stop
            text = f"the state {self._name!r} is a {kind}, but the file has a {self._kind}; choose another name"
            raise RequestFailed("wrong_kind", text)
        return answer

    def run(
        self, contents: Contents, origin: Answer, owner: tuple[int, int] | None, permissions: int | None
    ) -> None:
        """``origin`` has further arguments of ``begin``."""
        count = extra = 0
        try:
            self._step("claim", permissions=permissions, **{"owner": owner} if owner else {})
            for piece, is_extra in pieces_of(contents):
                self._step("piece", number=count, data=piece, first=True)
                count, extra = count + 1, extra + is_extra
            if (replaced := self.follow())["exists"] and "access" in replaced:
                origin = {**origin, "replaces": self._save(replaced), "owner": owner, "permissions": permissions}
            elif replaced["exists"] and replaced["lost"]:  # it takes no write, so it needs no condition
                self._save(replaced)
            elif replaced["exists"]:
                raise RequestFailed("older_node", f"this daemon is too old to replace {self._name!r}; upgrade it")
            self._step("begin", pieces=count, extra=extra, resumed=True, imported=True, **origin)
        except RequestFailed:  # after other errors the session closes, which releases the claim too
            with contextlib.suppress(RequestFailed):
                self._step("abandon")
            raise

    def _save(self, replaced: Answer) -> Reach:
        """Save the state of this plan, and return an entry up to which it is certainly saved."""
        assert self._save_replaced is not None
        try:
            export = _export_with(self._follower, self._name)
        except TimeoutError as error:
            remedy = "If no node has all of it, give it up with vsync states delete, and repeat the import"
            raise TimeoutError(f"{self._name!r} cannot be saved, so it stays as it is: {error}. {remedy}") from None
        self._save_replaced(export)
        return tuple(replaced["generation"]), replaced["index"]

    def _step(self, verb: str, **args: Any) -> None:
        self._repeat(verb, upload=self._upload, **args)

    def _repeat(self, verb: str, **args: Any) -> None:
        while True:
            try:
                self._follower.ask(verb, **args)
                return
            except RequestFailed as error:
                if error.code != "again":
                    raise
            if verb == "begin" and self._follower.follow().get("checkpoint", {}).get("id") == self._upload:
                return
            self.follow()
