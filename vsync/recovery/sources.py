"""Reads what each source of a recovery has. Nothing here changes a file or the cluster."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, cast

import msgpack

from vsync.backup.file import FACTS, STATES, Progress, is_standard_input, open_backup
from vsync.backup.node_copy import NodeCopy
from vsync.client.client import Client
from vsync.cluster.keystore.backup import COMMENT
from vsync.errors import ConfigError, StateDirectoryError, VsyncError
from vsync.monitoring.extension import StoredFacts, load_extension
from vsync.monitoring.health.stores import outdated
from vsync.replicas import importing
from vsync.replicas.admin import list_states
from vsync.replicas.driver.replica_reports import survey_with_batches
from vsync.replicas.link import NOWHERE, Place
from vsync.replicas.offers import MemberKey
from vsync.replicas.upload import Contents
from vsync.runtime.storage.salvage import salvage
from vsync.runtime.storage.set_aside import FORMER, log_of, set_aside_files
from vsync.services.states.catalog import Catalog
from vsync.services.states.extents import Extent
from vsync.services.states.kinds import UNKNOWN
from vsync.services.states.service import generation_text
from vsync.services.states.state import LOG, Checkpoint, State
from vsync.store.copies import NOT_BINDING, Stamp
from vsync.store.saved import SavedStore
from vsync.types.status.replicas import LOSSES

if TYPE_CHECKING:
    from vsync.types.status.node import Status

DISKS, BACKUP, EXPORT, SET_ASIDE, MEMBER = "disks", "backup", "export", "set aside", "member"
WAIT_S = 10.0  #: for each request

_GENERATION = re.compile(r"([0-9]+)\.([0-9a-f]+):([0-9]+)")
_SET_ASIDE = re.compile(rf"({FACTS}|{STATES})\.db\b")


class StateCopy(NamedTuple):
    """One state in one source."""

    generation: str  #: as programs show it
    place: Place | None  #: of that generation, if it is known
    last_entry: int | None  #: its index. An export does not tell
    access: tuple[int, int, int] | None = None
    version: int = 0
    contents: Callable[[], Contents] | None = None  #: only of a file
    member: MemberKey | None = None
    #: Of a member whose state the disks lack. Any user can join such a group, and report any copy.
    is_unchecked: bool = False
    is_resumed: bool = False  #: Its generation has begun with a recovery, an import or ``resume()``.
    extent: Extent | None = None  #: An export has none. That of a member does not tell the generation.
    kind: str = UNKNOWN  #: A member does not tell it, because it stores its copy itself.


class Age(NamedTuple):
    """How new a source's copy of a store is. A copy that was in doubt has none: its stamp is that of the loss."""

    stamp: Stamp
    lineage: int  #: 0 if it is unknown
    is_complete: bool


@dataclass(eq=False)
class Source:
    """The disks, a file, or a program that has copies in memory."""

    label: str  #: by which the operator names it
    kind: str
    cluster: str = ""  #: Its name, and its id after a slash. Either may be unknown.
    made: int | None = None  #: seconds since 1970
    notes: list[str] = field(default_factory=list)  #: what it may lack, for people
    is_confirmed: bool = False  #: It is a backup that has no unconfirmed entry.
    states: dict[str, StateCopy] = field(default_factory=dict)
    facts: dict[bytes, bytes] = field(default_factory=dict)  #: only the rows that can be installed
    ages: dict[str, Age] = field(default_factory=dict)  #: by store
    limits: Mapping[str, int] = field(default_factory=dict)  #: of states, by the keys of ``[states]``
    is_named: bool = False  #: The operator has given this file.


@dataclass
class Found:
    """All that a recovery can see."""

    disks: Source
    others: list[Source] = field(default_factory=list)
    losses: dict[str, str] = field(default_factory=dict)  #: by store: why it is lost, for people
    lost_states: set[str] = field(default_factory=set)  #: of the disks
    catalog: Catalog = field(default_factory=lambda: Catalog({}))  #: that of the disks
    has_facts: bool = False  #: The node runs the lock service.
    is_older: bool = False  #: The daemon has release 0.7.0, so only its losses are known.
    #: Sources that exist but cannot be read from here, each with its store.
    unread: list[tuple[str, str]] = field(default_factory=list)

    def is_lost(self, name: str) -> bool:
        """True if ending the loss would decide about this state."""
        if name in self.disks.states:
            return name in self.lost_states
        return bool(self.catalog.doubt and self.catalog.why_lost(name))


@cache
def stored_facts() -> StoredFacts:
    """Return the lock service's part. Finding it takes milliseconds, which is too long for each row."""
    return load_extension().facts()


@contextlib.contextmanager
def find_sources(client: Client, paths: Sequence[str], progress: Progress) -> Iterator[Found]:
    """Keep the files open in the block. Raises ``VsyncError``, and ``TimeoutError`` without a quorum."""
    with contextlib.ExitStack() as stack:
        files = _Files(stack, progress)
        named = [files.read(path) for path in dict.fromkeys(paths)]
        found = read_disks(client)
        status = cast("Status", client.status())
        found.others = [*named, *files.read_own(client, status, found)]
        found.unread += files.unread(status)
        _ask_members(client, status, found)
        yield found


# -- the cluster -----------------------------------------------------------------------------------------------


def read_disks(client: Client) -> Found:
    """Return what the nodes have now, without other sources. Raises like ``find_sources``."""
    _, doubt = list_states(client, WAIT_S)  # this waits for a quorum, or says why there is none
    node = NodeCopy(client)
    found = Found(Source(DISKS, DISKS), has_facts=FACTS in node.names, is_older=node.is_older)
    if not node.is_older:
        found.catalog = catalog = Catalog(node.store(STATES).rows)
        states = {name: state for name, state in catalog.states.items() if state.exists}
        found.disks.states = {name: _copy_of(state) for name, state in states.items()}
        found.lost_states = {name for name, state in states.items() if state.doubt}
        doubt = catalog.doubt or next((states[name].doubt for name in sorted(found.lost_states)), "")
        # A restored cluster has a new id, but the generations of the backup.
        found.disks.cluster = node.cluster.rpartition("/")[0] if doubt == NOT_BINDING else node.cluster
        _check_confirmed(node, bool(doubt))
    else:
        found.disks.notes.append("this daemon is too old to show what they have")
    if doubt:
        found.losses[STATES] = f"replicated states may be old or missing, because {LOSSES.get(doubt, doubt)}"
    if found.has_facts:
        _read_facts(client, found)
    return found


def _read_facts(client: Client, found: Found) -> None:
    node = NodeCopy(client)
    if node.is_older:
        is_lost = bool(outdated(cast("Status", client.status(brief=True))))
        doubt = "job records, counters and lockspaces may be outdated or missing" if is_lost else ""
    else:
        rows = node.store(FACTS).rows
        _check_confirmed(node, bool(doubt := stored_facts().doubt(rows)))
        _add_facts(found.disks, rows)
    if doubt:
        found.losses[FACTS] = doubt


def _check_confirmed(node: NodeCopy, is_lost: bool) -> None:
    if node.own_copy and not is_lost:
        raise VsyncError(f"the stored data cannot be read, because {node.own_copy}; see vsync check")


def _ask_members(client: Client, status: Status, found: Found) -> None:
    """Only a member that cannot follow its state has a copy that the disks may lack."""
    nodes, members = {row["id"]: row["name"] for row in status["nodes"]}, dict[str, Source]()
    for row, batches in survey_with_batches(client.channel, WAIT_S) or ():
        name, label = row["group"], f"{nodes.get(row['node'], row['node'])}:{row['pid']}"
        if name in found.disks.states and not found.is_lost(name):
            continue
        if row["state"] in ("no answer", "unknown"):
            why = f"the member {label} of {name!r} does not say which copy it has; let it continue, or stop it"
            found.unread.append((STATES, why))
        elif row["generation"]:
            copies = members.setdefault(label, Source(label, MEMBER, notes=[row["name"]])).states
            key = row["node"], row["session"]
            copy = StateCopy(row["generation"], _place_of(row["generation"]), row["applied"], member=key)
            extent = Extent(NOWHERE, row["applied"] or 0, row["applied"] or 0, batches=batches)
            copy = copy._replace(is_unchecked=name not in found.disks.states, extent=extent)
            copies[name] = max(
                copies.get(name, copy), copy, key=lambda each: (each.place or (), each.last_entry or 0)
            )
    found.others += members.values()


def _place_of(generation: str) -> Place | None:
    match = _GENERATION.fullmatch(generation)
    return (int(match[2], 16), int(match[1]), int(match[3])) if match else None


# -- files -----------------------------------------------------------------------------------------------------


class _Files:
    """Opens the files, and knows which of those that nodes have set aside are among them."""

    def __init__(self, stack: contextlib.ExitStack, progress: Progress) -> None:
        self._stack, self._progress = stack, progress
        self._set_aside: list[tuple[str, int, int | None]] = []  # store, size and node
        self._corrupt: list[str] = []  # about backups, for people
        self._paths: set[str] = set()
        self._labels: set[str] = set()

    def read(self, path: str) -> Source:
        """Read a file that the operator has named."""
        label = f"./{path}" if path == DISKS else path
        self._labels.add(label)
        try:
            if is_standard_input(path) or not os.path.isfile(path) or _begins_with(path, COMMENT.encode()):
                source = self._backup(path, label)
            elif _begins_with(path, b"vsync replica snapshot"):
                source = _export(path, label)
            elif _SET_ASIDE.match(Path(path).name) or _begins_with(path, b"SQLite format"):
                source = self._salvaged(Path(path), label)  # this takes any content for a corrupt database
            else:
                source = self._backup(path, label)
        except OSError as error:
            raise ConfigError(f"{path} cannot be read: {error.strerror or error}") from None
        source.is_named = True
        return source

    def read_own(self, client: Client, status: Status, found: Found) -> list[Source]:
        """Read the files that the client's node has set aside. ``unread`` names those that remain."""
        directory, sources = None if client.channel.remote else status.get("state_dir"), []
        try:
            files = set_aside_files(Path(directory)) if directory else []
        except OSError:  # the daemon may run in a container
            return []
        for path in (file.path for file in files if os.path.realpath(file.path) not in self._paths):
            try:
                sources.append(self._salvaged(path, str(path) if path.name in self._labels else path.name))
            except (OSError, StateDirectoryError) as error:
                found.unread.append((path.name.partition(".")[0], str(error)))
        return sources

    def unread(self, status: Status) -> Iterator[tuple[str, str]]:
        """Yield the files that nodes report and that have not been read. A copy may have another name."""
        yield from ((store, text) for text in self._corrupt for store in (FACTS, STATES))
        remaining = list(self._set_aside)
        for row in status.get("facts", ()):
            for file in cast("Sequence[Mapping[str, object]]", row.get("set_aside") or ()):
                store = str(file["file"]).partition(".")[0]
                alike = [(store, file["bytes"], node) for node in (row["id"], None)]
                if FORMER in str(file["file"]):  # the previous node of that host may have had another id
                    alike += [each for each in remaining if each[:2] == (store, file["bytes"])]
                if read := [each for each in remaining if each in alike]:
                    remaining.remove(read[0])
                    continue
                remedy = "copy it here, with its -wal file if it has one, and name it with --from"
                yield store, f"{row['name']} has set aside {file['file']} in its state directory; {remedy}"

    def _backup(self, path: str, label: str) -> Source:
        saved = self._stack.enter_context(open_backup(path, self._progress, skips=True))
        if saved.is_corrupt:
            self._corrupt.append(f"{label} is corrupt or truncated, so only its intact parts were read")
        cluster = saved.cluster or (saved.managed.cluster if saved.managed else "")
        source = Source(label, BACKUP, cluster, saved.made or None, is_confirmed=not saved.own_copy)
        if saved.own_copy:
            source.notes.append(f"it is only one node's own copy: {saved.own_copy}")
        _add_stores(source, saved.stores, is_verified=True)
        return source

    def _salvaged(self, path: Path, label: str) -> Source:
        self._stack.callback((file := salvage(path)).close)
        parts = [each.stat() for each in (path, log_of(path)) if each.exists()]
        self._set_aside.append((file.store, sum(each.st_size for each in parts), file.node))
        self._paths.add(os.path.realpath(path))
        source = Source(label, SET_ASIDE, file.cluster or "", int(max(each.st_mtime for each in parts)))
        _add_stores(source, {file.store: file.saved}, is_verified=not file.saved.gaps)
        return source


def _begins_with(path: str, start: bytes) -> bool:
    with open(path, "rb") as file:
        return file.read(len(start)) == start


def _export(path: str, label: str) -> Source:
    file, contents = importing.stream(path)
    assert file.position is not None
    copy = StateCopy(file.position.generation, None, None, file.access, file.version, contents, kind=file.kind)
    return Source(label, EXPORT, file.cluster, int(os.path.getmtime(path)), states={file.name: copy})


def _add_stores(source: Source, stores: Mapping[str, SavedStore], is_verified: bool) -> None:
    catalog = Catalog(stores[STATES].rows if STATES in stores else {})
    source.limits = catalog.limits.values if catalog.limits else {}
    for name, saved in stores.items():
        if name == STATES:
            _add_states(source, catalog, saved.read_block, is_verified)
            is_lost = bool(catalog.doubt) or any(state.doubt for state in catalog.states.values())
        else:
            _add_facts(source, saved.rows)
            is_lost = bool(saved.rows and stored_facts().doubt(saved.rows))
        if saved.gaps:
            source.notes.append(f"its {name} are incomplete: {saved.gaps}")
        if saved.stamp is not None and not is_lost:
            lineage = catalog.whole_since
            if lineage and name != STATES and saved.rows:  # the facts may have had a later loss by themselves
                lineage = max(lineage, stored_facts().lineage(saved.rows))
            source.ages[name] = Age(saved.stamp, lineage, not saved.gaps)


def _add_facts(source: Source, rows: Mapping[bytes, bytes]) -> None:
    for item in stored_facts().describe(rows) if rows else ():
        if item.kind == "invalid":
            source.notes.append(f"its row {item.name!r} is left out: {item.value}")
        else:
            source.facts[item.key] = rows[item.key]


# -- states in stores ------------------------------------------------------------------------------------------

_ReadBlock = Callable[[bytes], bytes | None]


def _copy_of(state: State, is_confirmed: bool = False) -> StateCopy:
    (uid, gid, permissions), extent = state.access, state.extent()
    return StateCopy(
        generation_text(state),
        state.generation,
        state.index,
        (uid, gid, permissions),
        state.version,
        is_resumed=state.is_resumed,
        extent=extent._replace(confirmed=extent.last) if is_confirmed else extent,
        kind=state.kind,
    )


def _add_states(source: Source, catalog: Catalog, read_block: _ReadBlock, is_verified: bool) -> None:
    """The older checkpoint and its log have the same writes as the newer one."""
    for name, state in catalog.states.items():
        for checkpoint in reversed(state.checkpoints):
            keys = *state.keys_of(checkpoint.upload), *state.keys_of(LOG, checkpoint.base)
            if is_verified or all(read_block(key) is not None for key in keys):
                contents = partial(_contents, source.label, state, checkpoint, read_block)
                source.states[name] = _copy_of(state, source.is_confirmed)._replace(contents=contents)
                break


def _contents(label: str, state: State, checkpoint: Checkpoint, read_block: _ReadBlock) -> Contents:
    """Only one block at a time is in memory."""

    def read(key: bytes) -> bytes:
        if (data := read_block(key)) is None:
            raise ConfigError(f"{label} has changed, or can no longer be read; check it, and repeat the command")
        return data

    def queued() -> Iterator[bytes]:
        unpacker = msgpack.Unpacker(max_buffer_size=0)
        for key in pieces[split:]:
            unpacker.feed(read(key))
            yield from unpacker
        for entries in chain(map(read, state.keys_of(LOG, checkpoint.base)), [state.tail]):
            unpacker.feed(entries)
            for index, writer, _, _, writes in unpacker:
                yield from writes if writer and index > checkpoint.base else ()  # a verdict has no writer

    pieces = state.keys_of(checkpoint.upload)
    split = len(pieces) - checkpoint.extra
    return Contents(map(read, pieces[:split]), queued())
