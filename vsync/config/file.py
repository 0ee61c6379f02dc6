"""The configuration file: reads TOML and returns ``Settings``, or raises a ``ConfigError`` with file, key and
remedy.

One file can serve every node of a cluster. ``[node]`` (or ``vsyncd --node``) says which of ``[[nodes]]`` this one
is, or else the host's name does. ``{node}`` in a path of ``[daemon]`` stands for the node's name. A table with the
name of an installed service belongs to that service (``ClusterConfig.sections``). See ``configs/three-nodes.toml``.

The key store of a managed node goes before the file's keys. It also stands for ``[[nodes]]`` if the file has none.
"""

from __future__ import annotations

import contextlib
import glob
import grp
import os
import pwd
import re
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any

from vsync.cluster.keystore.folder import Folder, StoredNode
from vsync.cluster.keystore.ports import client_address, join_address
from vsync.cluster.lifecycle import Command, HostState, Names, refusal
from vsync.config.plugins import load_services, service_names
from vsync.config.table import Section, meant
from vsync.config.toml import read_toml
from vsync.errors import ConfigError, StateDirectoryError
from vsync.helpers.pasted_keys import PASTED_KEY, is_pasted_key
from vsync.helpers.url import host_and_port, host_text
from vsync.services.groups.service import NAME_LIMIT
from vsync.transport.address import is_lost
from vsync.transport.cluster_key import Keys, load_key
from vsync.transport.config import NEEDS_KEY, TRANSPORTS, TransportConfig, check_addresses, check_key
from vsync.types.limits import MOST_OF_STATES, STATE_SETTINGS
from vsync.types.node_list import MAX_BYTES, MAX_NODE, MAX_VOTES, NodeList, Peer, parse_address
from vsync.types.settings import ANSWER, ANSWERS, KEEP
from vsync.types.settings import Settings as SharedSettings
from vsync.types.timing import Timing, default_keep, limits_ms
from vsync.types.views import POLICIES, ClusterConfig, QuorumConfig

DEFAULT_CLUSTER = "vsync"
DEFAULT_CONFIG = Path("/etc/vsync/vsyncd.toml")
DEFAULT_SOCKET = Path("/run/vsync/vsyncd.sock")

_LOG_LEVELS = ("debug", "info", "warning", "error")
_LOG_FORMATS = ("auto", "json", "text")
_MAX_RECORDER_MB = 4096
_MAX_HISTORY = 10_000_000
_NEW_NODE = Peer(1, "new", ("localhost:7410",))  #: stands in for a node that does not exist yet
# sockaddr_un holds 108 bytes with the final zero; the kernel's own message does not say so.
MAX_SOCKET_PATH = 107
_TOO_LONG = f"is longer than the {MAX_SOCKET_PATH} bytes that a Unix socket's path may have; choose a shorter one"


@dataclass(frozen=True, slots=True)
class DaemonConfig:
    """What concerns this host alone."""

    socket: Path = DEFAULT_SOCKET  #: where clients connect
    state_dir: Path = Path("/var/lib/vsync/{node}")  #: ring ids and incarnations across restarts
    runtime_dir: Path | None = None  #: lease pages; ``None``: beside the socket
    recorder_mb: int = 16  #: memory of the flight recorder; 0 turns it off
    history: int = 10_000  #: events of the past that services keep for requests about them
    log_level: str = "info"
    log_format: str = "auto"  #: auto (JSON unless stderr is a terminal), json, text
    log_file: Path | None = None  #: ``None``: standard error
    base: Path | None = None  #: where the file's relative paths begin; ``None``: it has none


@dataclass(frozen=True, slots=True)
class Settings:
    """A whole, consistent configuration."""

    cluster: ClusterConfig
    daemon: DaemonConfig = field(default_factory=DaemonConfig)
    transport: TransportConfig = field(default_factory=TransportConfig)
    managed: bool = False  #: the keys are those of the key store in the state directory


@dataclass(frozen=True, slots=True)
class Site:
    """What a configuration says before its host is a node."""

    cluster: str
    transport: TransportConfig  #: without keys


def load(
    path: str | os.PathLike[str],
    node: str | int | None = None,
    *,
    any_owner: bool = False,
    state_dir: str | os.PathLike[str] | None = None,
) -> Settings:
    """Read and check ``path``. ``node`` (name or id) overrides the file's ``[node]``, and ``state_dir`` its own.

    ``any_owner``: the key files may belong to another user.

    Raises ``ConfigError`` if the file is missing, is no TOML, or is wrong in any key.
    """
    return _settings(_root(os.fspath(path)), node, any_owner, state_dir)


def names_state_dir(path: str | os.PathLike[str]) -> bool:
    """True if the file sets ``[daemon] state_dir`` itself. Raises ``ConfigError``."""
    return "state_dir" in _root(os.fspath(path)).table("daemon").values


def load_site(file: str, all_keys: bool = True) -> Site:
    """Read the file of a host that finds its cluster through seeds. Raises ``ConfigError``.

    ``all_keys``: also check the keys that only a node reads, which would be after the host has founded or joined.
    """
    root = _root(file)
    cluster = root.table("cluster", required=True)
    if _kind(cluster) == "corosync":
        cluster.fail("engine", "corosync has its own node list, so it cannot be combined with seeds")
    if root.tables("nodes"):
        root.fail("nodes", "cannot be combined with seeds; run vsync adopt, and then delete these tables")
    site = Site(cluster.name("name"), TransportConfig(_kind(cluster), None, listen_addresses(file), _mtu(cluster)))
    if all_keys:
        _key_files(cluster)
        cluster.end()
        own_peer(root, (_NEW_NODE,), _NEW_NODE.node)
        _daemon(root, _NEW_NODE.name)
        _timers(root.table("timing"), Timing())
        _rules(root, SharedSettings(), True)
        _sections(root)
    return site


def declared_settings(file: str) -> dict[str, Any]:
    """Return the cluster-wide settings that a file names, by key. Raises ``ConfigError``."""
    root = _root(file)
    named = _named_settings(root)
    return {key: value for key, value in _shared(root, SharedSettings(), True).by_key().items() if key in named}


def check_declared(file: str, may_found: bool) -> None:
    """Raise ``ConfigError`` if a node could not start with this file, which a founding or join would show too late.

    The timers of a host that only joins need not fit the defaults, because its cluster supplies the missing ones.
    """
    root, cluster = _root(file), load_site(file).cluster
    shared = _shared(root, SharedSettings(), True) if may_found else SharedSettings()
    config = ClusterConfig(cluster, _NEW_NODE.node, (_NEW_NODE,), sections=_service_tables(root))
    load_services(replace(config._with_settings(shared), _stored_peers=True))


def refuse_client_keys(file: str) -> None:
    """Raise ``ConfigError`` if the file of a host that may found a cluster declares client keys."""
    root = _root(file)
    for table, key in (root, "clients"), (root.table("remote"), "keys"):
        if key in table.values:
            table.fail(
                key,
                "client keys cannot be declared, because a second cluster would accept them too, and grant the "
                "same locks; remove this, and run vsync clients add when the cluster exists",
            )


def load_without_file(site: Site, state_dir: Path) -> Settings:
    """Return the settings of the managed node in this directory. Raises ``VsyncError``."""
    transport = site.transport
    tables: dict[str, dict[str, Any]] = {
        "cluster": {"name": site.cluster, "transport": transport.kind}
        | ({"mtu": transport.mtu} if transport.mtu else {}),
        "node": {"listen": list(transport.listen)} if transport.listen else {},
        "daemon": {"state_dir": str(state_dir)},
    }
    settings = _settings(Section("", "", tables), None, False, None)
    return replace(settings, transport=replace(settings.transport, file=""))


def load_keys(file: str) -> Keys:
    """Read a configuration file again, for its keys alone. Raises ``ConfigError``."""
    if os.path.exists(file) and not os.path.isfile(file):
        raise ConfigError(f"{file}: cannot be reloaded because it is not a regular file; pass one with --config")
    cluster = _root(file).table("cluster", required=True)
    cluster.know("name")
    keys = _transport(cluster, any_owner=False)._keys
    cluster.end()
    return keys


def load_daemon(file: str, node: str | None) -> DaemonConfig:
    """Return ``[daemon]`` of a file whose keys and settings may be wrong. Raises ``ConfigError``."""
    root = _root(file)
    return _daemon(root, _own_name(root, node))


def local_daemon(file: str) -> DaemonConfig:
    """As ``load_daemon``. If only ``vsyncd --node`` names the node, it is one with a key store on this host."""
    try:
        return load_daemon(file, None)
    except ConfigError:
        root = _root(file)
        for peer in read_peers(root):
            if Folder((daemon := _daemon(root, peer.name)).state_dir).exists():
                return daemon
        raise


def directory_option(file: str) -> str:
    """Return what ``vsync start`` and the like need to find this configuration, with a leading space."""
    path = Path(file).absolute()
    return "" if path == DEFAULT_CONFIG else f" --dir {shlex.quote(str(path.parent))}"


def cluster_name(file: str) -> str:
    """Return the name in ``[cluster]``. Raises ``ConfigError``."""
    return _root(file).table("cluster", required=True).name("name")


def transport_name(file: str) -> str:
    """Return the transport that ``[cluster]`` names. Raises ``ConfigError``."""
    return _kind(_root(file).table("cluster", required=True))


def timing_table(file: str) -> dict[str, Any]:
    """Return ``[timing]`` as it is written, unchecked. Raises ``ConfigError``."""
    return _root(file).table("timing").values


def listed_node(file: str) -> tuple[str, Peer] | None:
    """Return the cluster and the own node of a file, unless it has no ``[[nodes]]``. Raises ``ConfigError``."""
    root = _root(file)
    if not root.tables("nodes"):
        return None
    return root.table("cluster", required=True).name("name"), own_peer(root, read_peers(root), None)[0]


def listen_addresses(file: str) -> tuple[str, ...]:
    """Return ``listen`` of ``[node]``. Raises ``ConfigError``."""
    table = _root(file).table("node")
    return table.addresses("listen") if "listen" in table.values else ()


def key_files(file: str) -> list[Path]:
    """Return the key files that a configuration file names. Raises ``ConfigError``."""
    return list(_key_files(_root(file).table("cluster")).values())


def _root(file: str) -> Section:
    return Section(file, "", read_toml(file))


def _settings(
    root: Section, node: str | int | None, any_owner: bool, state_dir: str | os.PathLike[str] | None
) -> Settings:
    cluster = root.table("cluster", required=True)
    name = cluster.name("name")
    _kind(cluster)  # before the nodes, whose keys depend on it
    own_name = _own_name(root, node)
    daemon = _daemon(root, own_name, state_dir)
    if state_dir:
        daemon = replace(daemon, state_dir=_expand(os.fspath(state_dir), own_name))
    stored = _stored(root, name, daemon.state_dir)
    joined = None if root.tables("nodes") else stored
    transport = _transport(cluster, any_owner, stored and stored.store.keys)
    cluster.end()
    peers = joined.node_list.peers if joined else read_peers(root)
    me, listen = own_peer(root, peers, joined.node if joined else node)
    if joined and joined.node_list.is_managed:  # further links come from the record, so ``listen`` may lack them
        listen = listen[: len(me.addresses)]
        peers = tuple(replace(peer, addresses=peer.addresses[: len(listen) or 1]) for peer in peers)
    shared, unset = _shared_of_node(root, stored)
    timing, quorum, answer = shared.timing, shared.quorum, shared.answer
    client_port = default_client_port((listen or me.addresses)[0], peers, transport.kind) if joined else ""
    sections = _sections(root, client_port)
    config = ClusterConfig(name, me.node, peers, timing, history=daemon.history, quorum=quorum, sections=sections)
    admitted_in = (stored and stored.node_list.added_in(stored.node)) or 0
    config = replace(config, _stored_peers=joined is not None, answer=answer, _admitted_in=admitted_in, unset=unset)
    transport = replace(transport, listen=listen)
    try:
        check_addresses(config, transport)
    except ConfigError as e:
        root.fail("nodes", str(e))
    try:
        check_key(config, transport)
    except ConfigError as e:
        cluster.fail("key", str(e))
    return Settings(config, daemon, transport, stored is not None)


def _states(table: Section) -> dict[str, int]:
    found = {key: table.integer(key, 1, most, STATE_SETTINGS[key]) for key, most in MOST_OF_STATES.items()}
    table.end()
    return {key: value for key, value in found.items() if key in table.values}


def _named_settings(root: Section) -> set[str]:
    return {f"{table}.{key}" for table in ("timing", "quorum", "locks") for key in root.table(table).values}


def _shared_of_node(root: Section, stored: StoredNode | None) -> tuple[SharedSettings, frozenset[str]]:
    """Return the cluster-wide settings of a node, and ``ClusterConfig.unset``.

    What the file of a managed node omits comes from its key store, because the file of another host, or a backup,
    may have set it.
    """
    if stored and (usual := stored.node_list.files):
        if root.tables("nodes"):  # it was adopted, and the file still has the timers and the quorum
            usual = SharedSettings(Timing(keep=usual.timing.keep), answer=usual.answer)
        return _shared(root, usual, True), frozenset()
    shared = _shared(root, SharedSettings(), stored is not None)
    unset = frozenset({KEEP, ANSWER} - _named_settings(root))
    return (shared.with_keep(default_keep(shared.timing.lease)) if KEEP in unset else shared), unset


def _shared(root: Section, usual: SharedSettings, is_managed: bool) -> SharedSettings:
    return SharedSettings(_timing(root.table("timing"), usual.timing), *_rules(root, usual, is_managed))


def _rules(root: Section, usual: SharedSettings, is_managed: bool) -> tuple[QuorumConfig, str]:
    quorum = _quorum(root.table("quorum"), usual.quorum)
    if is_managed and quorum.policy in ("two_node", "none"):
        root.table("quorum").fail(
            "policy", "would let both sides of a network partition change a managed cluster's keys; use majority"
        )
    locks = root.table("locks")
    answer = locks.choice("answer", ANSWERS, usual.answer)
    locks.end()
    return quorum, answer


def _stored(root: Section, cluster: str, state_dir: Path) -> StoredNode | None:
    """Return what the key store says. A file without ``[[nodes]]`` needs one."""
    folder = Folder(state_dir)
    if root.tables("nodes"):
        stored = folder.read() if folder.exists() else None
        return stored if stored and stored.cluster == cluster else None
    stored = folder.read()
    if stored is None:
        names = Names(state_dir=str(state_dir), option=directory_option(root.file))
        root.fail("nodes", refusal(Command.DAEMON, HostState.WIPED, names))
    if stored.cluster != cluster:
        root.table("cluster").fail("name", f"{state_dir} belongs to cluster {stored.cluster!r}; use that name")
    return stored


def _own_name(root: Section, node: str | int | None) -> str:
    """Return what ``{node}`` stands for."""
    if root.tables("nodes"):
        return own_peer(root, read_peers(root), node)[0].name
    state_dir = _expand_home(_path(root.table("daemon"), "state_dir", str(DaemonConfig().state_dir)))
    named = str(node or root.table("node").text("name", default=""))
    cluster = root.table("cluster").values.get("name")
    patterns = dict.fromkeys(anchored(base, state_dir) for base in possible_bases(root.file))
    names = {pattern: name_in_paths(pattern, cluster, named) for pattern in patterns}
    stored = [name for pattern, name in names.items() if Folder(_expand(str(pattern), name)).exists()]
    return (stored or list(names.values()))[0]


def _transport(table: Section, any_owner: bool, stored: Keys | None = None) -> TransportConfig:
    kind = _kind(table)
    mtu = _mtu(table)
    files = _key_files(table)
    keys = stored or _read_keys(table, files, any_owner)
    return TransportConfig(kind, mtu=mtu, file=str(Path(table.file).absolute()))._with_keys(keys)


def _mtu(table: Section) -> int:
    return table.integer("mtu", 576, 65535, default=0)


def _read_keys(table: Section, files: dict[str, Path], any_owner: bool) -> Keys:
    keys = {}
    for name, path in files.items():
        try:
            keys[name] = load_key(path, any_owner=any_owner)
        except ConfigError as e:
            table.fail(name, str(e))
        if name != "key" and keys[name] == keys["key"]:
            table.fail(
                name, "contains the same secret as cluster.key; use a different key file, or remove this line"
            )
    return Keys(**keys)


def _kind(cluster: Section) -> str:
    if not on_corosync(cluster):
        if cluster.values.get("transport") == "corosync":
            cluster.fail("transport", 'corosync is an engine; write engine = "corosync" instead')
        return cluster.choice("transport", TRANSPORTS, "zmq")
    for key in ("transport", "mtu"):
        if key in cluster.values:
            cluster.fail(key, "has no effect with engine corosync, which provides the transport; remove it")
    if not _key_files(cluster):
        cluster.fail("key", NEEDS_KEY)
    return "corosync"


def _key_files(table: Section) -> dict[str, Path]:
    texts = {name: text for name in ("key", "next_key", "previous_key") if (text := _path(table, name))}
    if texts and "key" not in texts:
        table.fail("key", f"is required when {next(iter(texts))} is set; set it to this node's current key file")
    if "next_key" in texts and "previous_key" in texts:
        table.fail("next_key", "cannot be combined with previous_key; finish the current key rotation first")
    return {name: Path(table.file).parent / _expand_home(text) for name, text in texts.items()}


def _path(table: Section, key: str, default: str = "") -> str:
    text = table.text(key, default=default)
    if "\0" in text:
        table.fail(key, "contains the character U+0000, which is not allowed in a path; remove it")
    if is_pasted_key(text):
        table.fail(key, PASTED_KEY)
    return text


def _timers(table: Section, default: Timing) -> dict[str, int]:
    chosen = {}
    for name in (timer.name for timer in fields(Timing)):
        usual = getattr(default, name) / 1000
        chosen[name] = round(1000 * table.number(f"{name}_ms", *limits_ms(f"{name}_ms"), usual))
    table.end()
    return chosen


def _timing(table: Section, default: Timing) -> Timing:
    chosen = _timers(table, default)
    try:
        return Timing(**chosen)
    except ValueError as e:
        words = str(e).split()
        values = ", ".join(f"{name}_ms = {us / 1000:g}" for name, us in chosen.items() if name in words)
        table.fail("", f"{e} (here: {values})")


def _quorum(table: Section, default: QuorumConfig) -> QuorumConfig:
    policy = table.choice("policy", POLICIES, "majority")
    answers = [table.yes_or_no(key) for key in ("wait_for_all", "auto_tie_breaker", "unsafe")]
    table.end()
    try:
        return QuorumConfig(policy, *answers) if table.values else default
    except ValueError as e:
        table.fail("", str(e))


def _daemon(root: Section, node: str, state_dir: str | os.PathLike[str] | None = None) -> DaemonConfig:
    table, default = root.table("daemon"), DaemonConfig()
    usual = {"state_dir": str(default.state_dir), "socket": str(default.socket), "runtime_dir": "", "log_file": ""}
    texts = {key: _path(table, key, text) for key, text in usual.items()}
    written = {key: _expand(text, node) for key, text in texts.items() if text or usual[key]}
    if state_dir:  # that of the file is not used, so it must not be refused
        written["state_dir"] = _expand(os.fspath(state_dir), node).absolute()
    base = base_of(table, written, lists_nodes=bool(root.tables("nodes")))
    paths = {key: anchored(base, path) for key, path in written.items()}
    if len(os.fsencode(paths["socket"])) > MAX_SOCKET_PATH and not written["socket"].is_absolute():
        paths["socket"] = Path(os.path.relpath(paths["socket"]))  # a short name must work in a deep directory
    config = DaemonConfig(
        socket=paths["socket"],
        state_dir=paths["state_dir"],
        runtime_dir=paths.get("runtime_dir"),
        recorder_mb=table.integer("recorder_mb", 0, _MAX_RECORDER_MB, default.recorder_mb),
        history=table.integer("history", 1, _MAX_HISTORY, default.history),
        log_level=table.choice("log_level", _LOG_LEVELS, default.log_level),
        log_format=table.choice("log_format", _LOG_FORMATS, default.log_format),
        log_file=paths.get("log_file"),
        base=base,
    )
    table.end()
    if len(os.fsencode(config.socket)) > MAX_SOCKET_PATH:
        table.fail("socket", _TOO_LONG)
    return config


def _sections(root: Section, client_port: str = "") -> dict[str, dict[str, Any]]:
    """Read all remaining tables, for every kind of host, and refuse unknown ones. A new table belongs here."""
    own: dict[str, dict[str, Any]] = {
        "group": read_groups(root.table("group")),
        "remote": read_remote(root.table("remote"), client_port),
        "states": _states(root.table("states")),
    }
    sections = _service_tables(root) | {name: table for name, table in own.items() if table}
    root.end()
    return sections


def _service_tables(root: Section) -> dict[str, dict[str, Any]]:
    """Return the tables that have the name of a service, as they are. Each service checks its own."""
    if not set(root.values) - set(root.known):
        return {}  # looking for services takes time
    names = [name for name in service_names() if name not in root.known]
    root.know(*names)
    return {name: root.table(name).values for name in names if name in root.values}


def _expand(text: str, node: str) -> Path:
    return _expand_home(text.replace("{node}", node))


def _expand_home(text: str) -> Path:
    try:
        return Path(text).expanduser()
    except RuntimeError:
        raise ConfigError(f"{text}: that user has no home directory; use an absolute path") from None


def with_paths(settings: Settings, socket: str | None = None, state_dir: str | None = None) -> Settings:
    """Return the settings with paths from the command line. Raises ``ConfigError`` if ``socket`` is too long."""
    daemon, node = settings.daemon, settings.cluster.name(settings.cluster.node)
    if socket:
        daemon = replace(daemon, socket=_expand(socket, node))
        if len(os.fsencode(daemon.socket)) > MAX_SOCKET_PATH:
            raise ConfigError(f"--socket: {daemon.socket} {_TOO_LONG}")
    if state_dir:
        daemon = replace(daemon, state_dir=_expand(state_dir, node))
    return replace(settings, daemon=daemon)


# -- paths -----------------------------------------------------------------------------------------------------
# Relative paths of ``[daemon]`` begin in the directory of the configuration file, like that of a key.

_DESCRIPTOR = re.compile(r"/dev/stdin|/(dev|proc/[^/]+)/fd/\d+")
#: What a node leaves behind, as endings of ``state_dir``. The marker of ``vsync up`` outlasts a lost disk.
_TRACES = ("/record", "/pledge", "/key_store", ".used")


def possible_bases(file: str) -> list[Path]:
    """Return the base, and then those under which earlier releases stored a state. A pipe has no directory."""
    has_directory = os.path.isfile(file) and not _DESCRIPTOR.fullmatch(file)
    directory = Path(file).parent
    absolute = os.path.realpath if ".." in directory.parts else os.path.abspath  # ``..`` may follow a link
    bases = [Path(absolute(directory))] if has_directory else []
    with contextlib.suppress(FileNotFoundError):  # it was deleted
        bases.append(Path.cwd())
    return [*bases, Path("/")]


def base_of(table: Section, paths: Mapping[str, Path], lists_nodes: bool) -> Path | None:
    """Return the base of these paths, or ``None`` if all are absolute.

    Raises ``ConfigError`` if the state is elsewhere: with an empty directory, the node would forget its rings and
    leases. A file that lists its nodes used to begin at the working directory even if both places had a state.
    """
    if all(path.is_absolute() for path in paths.values()):
        return None
    base, *former = possible_bases(table.file)
    state_dir = anchored(base, paths["state_dir"])
    is_new = not _has_state(state_dir)
    for other in (anchored(each, paths["state_dir"]) for each in former):
        if (is_new or lists_nodes) and _has_state(other) and other.resolve() != state_dir.resolve():
            remedy = "write the absolute path that you mean, or move the state"
            table.fail("state_dir", f"{_meaning(state_dir)}, but {other} has a state; {remedy}")
    if not is_new and paths["state_dir"].is_absolute() and not _was_socket(socket := base / paths["socket"]):
        for other in filter(_was_socket, (each / paths["socket"] for each in former)):  # its clients wait there
            table.fail("socket", f"{_meaning(socket)}, but {other} was used; write the absolute path that you mean")
    if is_new and former and not former[0].is_relative_to(base):
        for key, path in paths.items():  # "n1/state" in n1/vsyncd.toml was written for the working directory
            if not path.is_absolute() and ".." not in path.parts and (former[0] / path).is_relative_to(base):
                table.fail(key, f'{_meaning(base / path)}; write "{(former[0] / path).relative_to(base)}"')
    return base


def _meaning(path: Path) -> str:
    return f"is relative to this file, so it means {path}"


def _was_socket(path: Path) -> bool:
    return os.path.exists(f"{path}.lock")


def _has_state(state_dir: Path) -> bool:
    return any(os.path.exists(f"{state_dir}{ending}") for ending in _TRACES)


def anchored(base: Path | None, path: Path) -> Path:
    """Return the absolute path, without ``..``, so that it can be compared with the one in a status."""
    if base is None or path.is_absolute():
        return path
    return Path(os.path.realpath(base / path)) if ".." in path.parts else base / path


# -- groups ----------------------------------------------------------------------------------------------------
# The tables ``[group.NAME]`` of the configuration: owners and modes of process groups.


def read_groups(section: Section) -> dict[str, dict[str, int]]:
    """Return the tables with a number for each key. Raises ``ConfigError``."""
    found = {}
    for name, table in section.named():
        if not 0 < len(name.encode()) <= NAME_LIMIT:
            section.fail(name, f"a group name must be 1..{NAME_LIMIT} bytes long")
        mode = table.text("mode", "660" if "group" in table.values else "600")
        if not re.fullmatch("0?[0-7]{3}", mode):
            table.fail("mode", f'{mode!r} is not three octal digits, as in "660"')
        owner, group = (
            _id(table, "owner", "user", pwd.getpwnam, None),
            _id(table, "group", "group", grp.getgrnam, 0),
        )
        table.end()
        found[name] = {"owner": owner, "group": group, "mode": int(mode, 8)}
    return found


def _id(table: Section, key: str, kind: str, entry_of: Callable[[str], Any], default: int | None) -> int:
    if not isinstance(table.values.get(key), str):
        return table.integer(key, 0, (1 << 32) - 2, default)
    name = table.text(key)
    try:
        return int(entry_of(name)[2])
    except (KeyError, ValueError):
        table.fail(key, f"this host has no {kind} {name!r}; to use a numeric id, write it without quotes")


# -- nodes -----------------------------------------------------------------------------------------------------
# Reads ``[[nodes]]`` and ``[node]``: which nodes the cluster has, and which of them this host is.


def on_corosync(cluster: Section) -> bool:
    """True if corosync carries the frames, so that nodes need no addresses."""
    return cluster.choice("engine", ("ring", "corosync"), "ring") == "corosync"


def read_peers(root: Section) -> tuple[Peer, ...]:
    """Return the nodes that the file lists. Raises ``ConfigError``."""
    tables = root.tables("nodes")
    is_hosted = on_corosync(root.table("cluster"))
    peers: list[Peer] = []
    taken: dict[tuple[str, object], str] = {}
    for table in tables:
        peer = Peer(
            node=table.integer("id", 1, MAX_NODE),
            name=table.name("name"),
            addresses=_addresses(table, is_hosted),
            votes=table.integer("votes", 0, MAX_VOTES, default=1),
        )
        table.end()
        addresses = [("address", parse_address(text), text) for text in peer.addresses]
        for key, value, shown in (("id", peer.node, peer.node), ("name", peer.name, peer.name), *addresses):
            other = taken.setdefault((key, value), table.path)
            if other != table.path:
                table.fail(key, f"{shown!r} is already used by {other}; each node needs its own")
        peers.append(peer)
    if not any(p.votes for p in peers):
        root.fail("nodes", "no node has a vote, so no view could ever be primary; set votes = 1 on some nodes")
    node_list = NodeList.of_file(peers)
    if (size := len(node_list.packed)) > MAX_BYTES:
        remedy = "list fewer nodes, or shorten their names and addresses"
        root.fail("nodes", f"these {len(peers)} nodes take {size} bytes, and the limit is {MAX_BYTES}; {remedy}")
    return node_list.peers


def _addresses(table: Section, optional: bool) -> tuple[str, ...]:
    """``address = "…"`` for one link, or ``addresses = ["…", …]``, one for each."""
    if optional and not table.values.keys() & {"address", "addresses"}:
        return (f"{table.name('name')}:7410",)  # a node list has one for each node; nothing is sent there
    if "addresses" not in table.values:
        return table.addresses("address")
    if "address" in table.values:
        table.fail("address", "cannot be combined with addresses; set only one of the two")
    return table.addresses("addresses")


def own_peer(root: Section, peers: tuple[Peer, ...], node: str | int | None) -> tuple[Peer, tuple[str, ...]]:
    """Return which node this is, and where it listens if that is not its address."""
    table = root.table("node")
    listen = table.addresses("listen") if "listen" in table.values else ()
    by_id = table.integer("id", 1, MAX_NODE, default=0)
    by_name = table.text("name", default="")
    table.know("listen")
    table.end()
    wanted = [str(w) for w in (node, by_id or None, by_name or None) if w is not None]
    if node is not None:
        wanted = wanted[:1]
    if not wanted:
        return peers[0] if len(peers) == 1 else _named_like_host(root, peers), listen
    found = [next((p for p in peers if w in (p.name, str(p.node))), None) for w in wanted]
    names = [p.name for p in peers]
    for text, peer in zip(wanted, found, strict=True):
        if peer is None:
            root.fail("node", f"{text!r} is not among [[nodes]] ({', '.join(names)}){meant(text, names)}")
    if len({p.node for p in found if p}) > 1:
        root.fail("node", f"id {by_id} and name {by_name!r} are two different nodes; give only one of them")
    assert found[0] is not None
    return found[0], listen


def _named_like_host(root: Section, peers: tuple[Peer, ...]) -> Peer:
    """Return the node with the name of this host. Letter case does not matter; one of the two may lack a domain."""
    host = os.uname().nodename.lower()
    found = [p for p in peers if p.name.lower() == host] or [
        p for p in peers if p.name.lower() == host.partition(".")[0] or p.name.lower().partition(".")[0] == host
    ]
    if len(found) != 1:
        why = f"{'Several are' if found else 'None is'} named like this host, {host!r}"
        root.fail("node", f"which of [[nodes]] is this node? {why}. Set name under [node], or use --node NAME")
    return found[0]


# -- adopted ---------------------------------------------------------------------------------------------------
# What the file of an adopted node leaves open once its ``[[nodes]]`` are deleted.


def name_in_paths(state_dir: Path, cluster: object, named: str) -> str:
    """Return what ``{node}`` stands for. ``named`` is the name or id that the user gave, if any.

    The state directory was named after the node, which may differ from the host's present name. So it is found by
    its key store.
    """
    host = os.uname().nodename.partition(".")[0]
    usual = named or host
    if "{node}" not in str(state_dir) or Folder(str(state_dir).replace("{node}", usual)).exists():
        return usual
    nodes = {name: stored for name, stored in _stored_nodes(str(state_dir)) if stored.cluster == cluster}
    if named:
        found = [name for name, stored in nodes.items() if str(stored.node) == named]
    else:
        like_host = [name for name in nodes if name.partition(".")[0].lower() == host.lower()]
        found = like_host or [name for name, stored in nodes.items() if not all(map(is_lost, stored.own.addresses))]
    return found[0] if len(found) == 1 else usual


def default_client_port(own: str, peers: Iterable[Peer], transport: str) -> str:
    """Return where remote clients are served without ``[remote] listen``: nowhere if a node needs that port."""
    addresses = [address for peer in peers for address in peer.addresses]
    needed = {*map(join_address, addresses), *(addresses if transport == "zmq" else ())}  # the TCP ports
    return "" if client_address(own) in needed else client_address(own)


def _stored_nodes(pattern: str) -> Iterator[tuple[str, StoredNode]]:
    """Yield each value of ``{node}`` that leads to a key store. One that ends in .old is a former node's."""
    first, *rest = map(re.escape, pattern.split("{node}"))
    name_in = re.compile(f"{first}(?P<name>[^/]+){'(?P=name)'.join(rest)}")
    for path in sorted(glob.glob(glob.escape(pattern).replace("{node}", "*"))):
        if (found := name_in.fullmatch(path)) and not path.endswith(".old"):
            with contextlib.suppress(StateDirectoryError):
                if stored := Folder(path).read():
                    yield found["name"], stored


# -- remote ----------------------------------------------------------------------------------------------------
# ``[remote]``: the port for programs on other hosts (docs/remote-clients.md).


def read_remote(table: Section, default: str = "") -> dict[str, Any]:
    """Return the checked table; nothing if ``listen`` or its ``default`` is empty. Raises ``ConfigError``."""
    listen = table.text("listen", default=default)
    options = {"keys": key_list_path(table), "timeout_ms": table.integer("timeout_ms", 1, 3_600_000, 4000)}
    table.end()
    try:
        return {"listen": host_text(*host_and_port(listen)), **options} if listen else {}
    except ValueError as e:
        table.fail("listen", f"{e}; write an address like 0.0.0.0:7412")


def key_list_path(table: Section) -> str:
    """Return the absolute path of the key list. Raises ``ConfigError``."""
    text = table.text("keys", default="clients.keys")
    if "\0" in text:
        table.fail("keys", "contains the character U+0000, which is not allowed in a path; remove it")
    if is_pasted_key(text):
        table.fail("keys", PASTED_KEY)
    return os.path.abspath(os.path.join(os.path.dirname(table.file), os.path.expanduser(text)))
