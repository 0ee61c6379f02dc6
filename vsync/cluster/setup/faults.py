"""Finds the fault of a host in its files, its disk, its ports and its state in the life cycle."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from typing import Unpack

from vsync.cluster.lifecycle import HostState
from vsync.cluster.management.lookout import sight_all
from vsync.cluster.seeds.disk import Disk
from vsync.cluster.setup.host_survey import Host, node_of_file, survey
from vsync.cluster.setup.place import Place
from vsync.cluster.setup.service import Daemon, last_line
from vsync.config.addresses import is_local, port_in_use
from vsync.config.file import Settings, load
from vsync.config.plugins import load_services
from vsync.errors import ConfigError, StateDirectoryError
from vsync.monitoring.health.finding import Details, Diagnosis, Site, critical, warning
from vsync.runtime.config_check import start_obstacles
from vsync.runtime.gauges import free_space
from vsync.runtime.storage.state_directory import StateReader
from vsync.types.status.node import Status

_CANNOT_START = "vsyncd cannot start"

#: The states that need more than a start: the code, and the cause with the names of ``lifecycle.Names``.
_STATES = {
    HostState.NEW: ("not_a_node", "this host is not a node: {config} does not exist"),
    HostState.INITIALIZING: ("init_unfinished", "the creation of cluster {cluster} was interrupted"),
    HostState.JOINING: ("setup_unfinished", "{config} is missing: it was deleted, or a join was interrupted"),
    HostState.REMOVED: ("removed", "{node} was removed from the cluster"),
    HostState.REPLACED: ("replaced", "{node} was replaced by another machine"),
    HostState.WIPED: (
        "disk_lost",
        "this node has lost its disk, or the disk is not mounted: {state_dir} has no keys",
    ),
    HostState.CLONED: ("cloned", "this host is a clone: it has the files of {node}, which runs on another host"),
    HostState.RENUMBERED: ("address_lost", "this host no longer has the address {address} of node {node}"),
}


def of_stopped_node(place: Place) -> tuple[Diagnosis, Site]:
    """Return why the daemon does not run, and the kind of cluster. Raises ``OSError`` if this user may not look."""
    _check_access(place.config)
    try:
        place = place.configured()
        _check_access(place.state_dir)
        site = Site(managed=node_of_file(place) is None)
    except ConfigError as error:
        return _bad_file(place, error), Site(managed=True)
    if found := _disk_fault(place.state_dir):
        return found, site
    try:
        host = survey(place)
    except ConfigError as error:
        return _bad_file(place, error), site
    except StateDirectoryError:
        return _damaged(place, f"the key store in {place.state_dir} is corrupt"), Site(managed=True)
    is_named = host.stored is not None or host.state is HostState.HAND_WRITTEN
    site = Site(managed=host.state is not HostState.HAND_WRITTEN, node=host.names.node if is_named else "")
    autopilot = host.stored and host.stored.store.autopilot
    site = replace(site, admits=bool(autopilot and autopilot.secret))
    if found := _waiting(place, host, site):
        return found, site
    found = _state_fault(host, stopped=True) or _start_fault(place, host) or _shut_out(host) or _ended(place)
    if host.state is HostState.WIPED and place.is_unused():  # a node of an adopted cluster has no marker either
        found = replace(found, cause=f"vsync up has not run on this host yet, or {found.cause}")
    return found, site


def of_running_node(place: Place, status: Status) -> Diagnosis | None:
    """Return what is wrong with the files of a running daemon. Raises ``OSError`` if this user may not look."""
    _check_access(place.config)
    try:
        place = place.configured()
        _check_access(place.state_dir)
        if str(place.state_dir) != status.get("state_dir"):
            return None  # the daemon was started with other files
        if "key_store" in status and (found := _managed_fault(place, status)):
            return found
        _load(place, status["node"]["name"])
    except ConfigError as error:
        return warning("configuration", "file_unusable", f"the next start would fail: {error}", config=place.config)
    return None


def _managed_fault(place: Place, status: Status) -> Diagnosis | None:
    others = [row["name"] for row in status["nodes"] if row["member"] and not row["local"]]
    details: Details = {"only_node": len(status["nodes"]) == 1, "member": others[0] if others else ""}
    try:
        stored = place.stored()
    except StateDirectoryError:
        return _damaged(place, f"the key store in {place.state_dir} is corrupt", **details)
    if stored is None or not Daemon(place).is_running():
        cause = (
            f"vsyncd (process {status['pid']}) is still running, although its files in {place.state_dir} were "
            "deleted"
        )
        return critical("daemon", "files_deleted", cause, **details)
    return None if any(map(is_local, stored.own.addresses)) else _state_fault(survey(place), stopped=False)


def _waiting(place: Place, host: Host, site: Site) -> Diagnosis | None:
    """A node that needs an operator, such as a clone in a cluster without autopilot, has a better diagnosis."""
    is_running = Daemon(place).is_running()
    why = is_running and Disk(place.state_dir).why_waiting()
    if host.state is not HostState.WAITING:
        needs_operator = not (site.admits and host.members) or host.state in (HostState.REMOVED, HostState.REPLACED)
        if not why or (needs_operator and host.state in _STATES):
            return None
        return _waits_for(why)
    details: Details = {"stopped": not is_running}
    if not place.has_only_waited():
        details["former_config"] = place.former_config
    if is_running:
        return _waits_for(why or "it is starting", **details)
    stopped = "vsyncd is stopped, and this host has not found its cluster yet"
    return critical("daemon", "daemon_waiting", stopped, **details)


def _waits_for(why: str, **details: Unpack[Details]) -> Diagnosis:
    """A reason that has a remedy ends with it."""
    if "; " in why:
        why, _, details["hint"] = why.rpartition("; ")
    return critical("daemon", "daemon_waiting", f"vsyncd is waiting for its cluster: {why}", **details)


def _check_access(path: Path) -> None:
    """A file that this user may not read must not be taken for a lost or damaged one."""
    if path.exists() and not os.access(path, os.R_OK, effective_ids=True):
        raise PermissionError(path)


def _disk_fault(state_dir: Path) -> Diagnosis | None:
    disk = os.statvfs(next(path for path in (state_dir, *state_dir.parents) if path.exists()))
    which = f"{_CANNOT_START}: the disk of {state_dir}"
    if disk.f_flag & os.ST_RDONLY:
        return critical("daemon", "start_disk_read_only", f"{which} is read-only", state_dir=state_dir)
    lacks_blocks, lacks_inodes = disk.f_blocks and not disk.f_bavail, disk.f_files and not disk.f_favail
    if lacks_blocks or lacks_inodes:
        lack = "is full" if lacks_blocks else "has run out of inodes"
        return critical("daemon", "start_disk_full", f"{which} {lack}", state_dir=state_dir)
    return None


def _runtime_fault(settings: Settings) -> Diagnosis | None:
    """The socket, its lock file and the lease pages need a little room."""
    daemon = settings.daemon
    for directory in (daemon.socket.parent, daemon.runtime_dir or daemon.socket.parent):
        if (space := free_space(directory)) and space.lacks(1):
            cause = f"vsyncd is not running, and could serve no client: the file system of {directory} is full"
            return critical("daemon", "start_runtime_full", cause, where=str(directory))
    return None


def _state_fault(host: Host, stopped: bool) -> Diagnosis | None:
    if host.state not in _STATES:
        return None
    code, cause = _STATES[host.state]
    peers = host.stored.node_list.peers if host.stored else ()
    return critical(
        "daemon",
        code,
        cause.format(**host.names._asdict()),
        member=_a_member(host),
        stopped=stopped,
        links=len(peers[0].addresses) if peers else 1,
        everyone=[] if host.answers else [peer.name for peer in peers],
    )


def _start_fault(place: Place, host: Host) -> Diagnosis | None:
    """Go through what the start does, in its order."""
    details: Details = {"member": _a_member(host), "only_node": host.is_only_node}
    if not place.config.exists():
        code = "init_unfinished" if host.is_only_node else "setup_unfinished"
        return critical("daemon", code, f"{_CANNOT_START}: {place.config} is missing", **details)
    if Daemon(place).is_running():
        cause = (
            f"vsyncd is running, but not listening on {place.socket}: "
            "it is starting or stopping, or uses a different socket"
        )
        return critical("daemon", "socket_missing", cause)
    try:
        settings = _load(place)
        StateReader(place.state_dir, settings.cluster.cluster, settings.cluster.node).check()
        obstacles = start_obstacles(str(place.config), settings)
    except ConfigError as error:
        return _bad_file(place, error)
    except StateDirectoryError:
        return _damaged(
            place, f"the files in {place.state_dir} are corrupt, or belong to a different node", **details
        )
    if obstacles:
        return critical("daemon", "start_no_access", f"{_CANNOT_START}: {obstacles[0]}")
    if found := _runtime_fault(settings):
        return found
    own = settings.cluster.peer(settings.cluster.node)
    assert own is not None
    ring_ports = {"zmq": 1, "udp": 2}.get(settings.transport.kind, 0)
    needed = dict.fromkeys(settings.transport.listen or own.addresses, ring_ports)
    if remote := settings.cluster.sections.get("remote"):
        needed[remote["listen"]] = 1
    for address, count in needed.items():
        if count and (port := port_in_use(address, count)):
            return critical("daemon", "start_port_in_use", f"{_CANNOT_START}: its port {port} is in use", port=port)
    return None


def _shut_out(host: Host) -> Diagnosis | None:
    """After a change of the key the other nodes answer no question, but their certificates tell why."""
    if host.stored is None or host.answers:
        return None
    name = host.names.node
    causes = {
        "removed": ("removed", f"{name} was removed from the cluster"),
        "replaced": ("replaced", f"{name} was replaced by another machine"),
        "ahead": ("missed_key", f"{name} is stopped, and has missed a change of the cluster key"),
    }
    for peer, seen in sight_all(host.stored.node_list.peers, host.stored).items():
        if seen in causes:
            return critical("daemon", *causes[seen], name, member=peer.name)
    return None


def _ended(place: Place) -> Diagnosis:
    crashed = (place.state_dir / "running").exists()
    cause = "vsyncd exited without a graceful stop" if crashed else "vsyncd is stopped"
    said = last_line(place.log) if place.log else ""
    return critical(
        "daemon", "stopped", f"{cause}; its last log line: {said}" if said.startswith("vsyncd: ") else cause
    )


def _load(place: Place, node: str | None = None) -> Settings:
    settings = load(place.config, node, any_owner=os.geteuid() == 0)
    load_services(settings.cluster)
    return settings


def _a_member(host: Host) -> str:
    peers = (answer.node_list.peer(answer.node) for answer in host.members)
    return next((peer.name for peer in peers if peer is not None), "")


def _bad_file(place: Place, error: ConfigError) -> Diagnosis:
    return critical("daemon", "start_bad_file", f"{_CANNOT_START}: {error}", config=place.config)


def _damaged(place: Place, cause: str, **details: Unpack[Details]) -> Diagnosis:
    details["state_dir"] = place.state_dir
    return critical("daemon", "disk_damaged", f"{_CANNOT_START}: {cause}", **details)
