"""The one place that chooses remedies: by the code of a diagnosis and the kind of cluster.

A code that is not listed here gets the hint that came with it: from a service, or from a daemon of a later release.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable
from dataclasses import replace

from vsync.errors import OLDEST_RELEASE
from vsync.monitoring.health.finding import ANY_MEMBER, Diagnosis, Finding, Site, Step, as_text, only_if
from vsync.monitoring.health.membership import ALL_OTHERS
from vsync.types.presets import CALM

_REPAIR_PATH = "repair the network fault that the finding about paths reports"
_SETTLE_STATE = "see why in vsync states ls; then run vsync recover, or call resume() in a program"
#: Parts of the reasons for which a host waits for its cluster.
_SECRET_REFUSED, _FORMER_NODE = "does not accept this join secret", "has been a node"

#: Remedies of one step by hand: its action and its words. They may name ``nodes``, ``log`` and the details.
_BY_HAND = {
    "absent_cut": ("wait", "repair the broken path; the nodes then rejoin automatically"),
    "absent_disk_hung": ("repair_disk", "repair the disk of the state directory on {nodes}"),
    "absent_emptied": ("wait", "such a host joins when this view has a quorum; if not, run vsync check on {nodes}"),
    "absent_lossy": ("wait", f"{_REPAIR_PATH}; the nodes then rejoin automatically"),
    "absent_apart": ("wait", "wait a moment; if this persists, run vsync check on {nodes}"),
    "absent_overridden": ("wait", "see the finding about the quorum override"),
    "absent_refused": ("look", "correct the node whose configuration differs from the rest, and restart it"),
    "absent_from_group": (
        "look",
        "run vsync check on {nodes}; if vsyncd runs there, compare the cluster names",
    ),
    "absent_stalled": ("look", "run vsync check on {nodes}, which examines the process"),
    "address_misleads": (
        "look",
        "if {nodes} is joining from a container or behind NAT, repeat its vsync join with --address OUTER_ADDRESS "
        "--listen 0.0.0.0; if the addresses of nodes have changed, run vsync move; otherwise correct the host name "
        "or the port forwarding",
    ),
    "address_taken": ("free_address", "power off that machine, or give it a different address"),
    "address_unusable": ("repair_network", "correct the address, or repair the name server or the route"),
    "bad_frame": ("look", "correct the configuration of the sender, or stop it"),
    "clock_differs": ("set_clock", "synchronize the clocks with NTP; leases do not depend on them"),
    "copy_incomplete": (
        "wait",
        "replace no other disk until {nodes} has fetched them; if no node has them, export all states, and import "
        "again those that are damaged (vsync states import --replace), but delete one that cannot be exported",
    ),
    "copy_not_written": ("repair_disk", "free space on that disk, or repair it (dmesg on {nodes})"),
    "copy_set_aside": (
        "look",
        "look at them with vsync recover on {nodes}; then delete them, each with its -wal file if it has one",
    ),
    "corosync_timers": ("look", "raise the timers as shown, or lower those of corosync"),
    "corosync_unusable": ("look", "read the corosync log, or restart corosync"),
    "descriptors_short": (
        "look",
        "raise the file limit of vsyncd on {nodes}, or stop programs that leak connections (ss -xp)",
    ),
    "disk_full": ("free_space", "free space on {nodes}: vsyncd cannot start with a full disk"),
    "disk_hung": ("repair_disk", "repair that disk or its mount (dmesg on {nodes})"),
    "disk_low": ("free_space", "free space on {nodes}, or delete states (vsync states ls)"),
    "disk_no_inodes": ("free_space", "delete unneeded files from that disk on {nodes} (df -i)"),
    "disk_slow": ("look", "move state_dir to a disk that is faster or less busy, or repair it (dmesg on {nodes})"),
    "disk_unwritable": (
        "repair_disk",
        "if that disk is read-only, repair it (dmesg on {nodes}) and mount it read-write; "
        "otherwise give the daemon's user access to the directory",
    ),
    "direct_path_closed": ("open_port", "open UDP {ports} of {nodes} for the other nodes"),
    "dropped_out": ("look", "read the log of {nodes} ({log}), and check the programs that held locks there"),
    "file_not_applied": ("edit_file", "undo the changes, or on {nodes}: {how}"),
    "join_port_closed": ("open_port", "open TCP port {port} of {nodes} for all nodes and for hosts that join"),
    "join_port_no_tls": ("look", "allow TLS 1.3 and Ed25519 on both hosts, and run vsync check on {nodes}"),
    "join_port_unusable": (
        "free_port",
        "stop the process that is using that port (ss -ltnp); vsyncd then opens it",
    ),
    "kept_out": (
        "look",
        "check {nodes} for {hint}; if that host is always slower than the others, raise token_ms and lease_ms",
    ),
    "key_list_unusable": ("edit_file", "copy the client key list from another node"),
    "key_lists_differ": ("edit_file", "copy the newest list to all nodes (vsync clients ls shows its fingerprint)"),
    "key_store_unwritable": ("repair_disk", "make the state directory of {nodes} writable, and free space there"),
    "link_down": ("repair_network", "check the cable, interface and switch port of link {link} at {nodes}"),
    "no_copy": ("wait", "replace no other disk until vsync status --ready succeeds on {nodes}"),
    "no_quorum_here": ("wait", "see the other finding about this host"),
    "no_quorum_lossy": ("wait", _REPAIR_PATH),
    "no_state_dir": ("look", "give each of {nodes} its own state_dir, and restart them one at a time"),
    "no_view": ("wait", "wait a moment; if this persists, read the log ({log})"),
    "replica_lags": ("look", "look for a slow or blocked callback in that program, or restart it"),
    "replica_silent": ("look", "check whether that process is stopped or its event loop is blocked"),
    "replicas_lost": ("look", _SETTLE_STATE),
    "node_lists_differ": (
        "edit_file",
        "use the same [[nodes]] in all configuration files, and restart the nodes whose files changed",
    ),
    "not_joined": ("wait", "restore contact with {nodes}"),
    "packet_loss": ("repair_network", "check the cable, interface and switch port of {where} (ip -s link)"),
    "path_broken": ("repair_network", "repair the path between {ends}: firewall, route or switch"),
    "path_one_way": ("repair_network", "repair the path from {senders} to {nodes}: firewall, route or ARP entry"),
    "paused": ("look", "check {nodes} for overload, swapping, a CPU quota or a paused machine"),
    "remote_off": ("edit_file", "choose a different quorum policy, or remove [remote]"),
    "ring_port_closed": (
        "open_port",
        "open {ports} between {nodes} and the other nodes, in both directions; "
        "if no firewall blocks the traffic, run vsync check on {nodes}",
    ),
    "ring_unstable": ("look", "look for pauses and packet loss in vsync status; or raise token_ms and lease_ms"),
    "ring_unstable_lossy": ("wait", _REPAIR_PATH),
    "route_diverted": ("repair_route", "remove or narrow that route of {interface} (ip route get {peer})"),
    "route_missing": ("repair_route", "bring {interface} up, and restore the route (ip route show match {peer})"),
    "runtime_full": (
        "free_space",
        "delete unneeded files from the file system of the socket or of [daemon] runtime_dir on {nodes}, "
        "which is /run by default (df -h, df -i)",
    ),
    "states_lost": ("look", _SETTLE_STATE),
    "states_no_space": ("free_space", "free space on those disks, or delete states (vsync states ls)"),
    "states_stalled": (
        "repair_disk",
        "repair those disks, or wait while they catch up (vsync check on {nodes}); if copy_incomplete persists on "
        "every node, those disks are intact, so see Failing disks in docs/state-directory.md",
    ),
    "version_too_old": (
        "upgrade",
        f"install {OLDEST_RELEASE} on the nodes that run a later release, then on {{nodes}}, one node at a time",
    ),
    "versions_differ": ("upgrade", "upgrade {pending}, one node at a time"),
}

#: What keeps a daemon from running, in the same form. Its start follows.
_BEFORE_START = {
    "absent_died": ("look", "find out why vsyncd exited ({log}); if it is still running, run vsync check there"),
    "absent_failed": ("look", "fix the cause of the failure"),
    "disk_failed": ("repair_disk", "repair that disk (dmesg on {nodes})"),
    "start_bad_file": ("edit_file", "correct the error in {config}"),
    "start_disk_full": ("free_space", "delete unneeded files from the disk of {state_dir} (df -h, df -i)"),
    "start_disk_read_only": ("repair_disk", "repair the disk of {state_dir} (dmesg), and mount it read-write"),
    "start_no_access": ("repair_disk", "give the daemon's user access to that path"),
    "start_runtime_full": ("free_space", "delete unneeded files from the file system of {where} (df -h, df -i)"),
    "start_port_in_use": ("free_port", "stop the process that is using port {port} (ss -ltunp)"),
}

_Remedy = Callable[[Diagnosis, Site], list[Step]]
_PROCEDURES: dict[str, _Remedy] = {}


def with_remedy(found: Diagnosis, site: Site) -> Finding:
    """Return the finding for a diagnosis."""
    if witness := found.details.get("member"):
        site = replace(site, member=witness)
    if found.code in _BY_HAND:
        steps = [_by_hand(*_BY_HAND[found.code], found, site)]
    else:
        steps = _PROCEDURES.get(found.code, _as_reported)(found, site)
    uncertainty = UNCERTAINTY.get(found.code, "")
    return Finding(found.level, found.check, found.cause, as_text(steps), found.code, tuple(steps), uncertainty)


def _remedy_of(*codes: str) -> Callable[[_Remedy], _Remedy]:
    def register(remedy: _Remedy) -> _Remedy:
        _PROCEDURES.update(dict.fromkeys(codes, remedy))
        return remedy

    return register


def _by_hand(action: str, words: str, found: Diagnosis, site: Site) -> Step:
    text = words.format(nodes=found.names, log=site.log(found.node), **found.details)
    return Step(action, text, found.node if len(found.nodes) == 1 else "")


def _as_reported(found: Diagnosis, site: Site) -> list[Step]:
    if command := found.details.get("command"):
        purpose = "with --from for each backup that you have" if found.code == "facts_outdated" else ""
        return [site.at_daemon(site.node, command, purpose)]
    return [Step("look", found.details.get("hint") or f"read the log ({site.log()})")]


# -- parts of several remedies


def _join(site: Site, host: str, name: str, replaces: bool) -> list[Step]:
    """An empty ``name`` is not known."""
    if site.admits:
        return [site.up(host)]
    invite = f"vsync invite --replace {name or 'NODE'}" if replaces else "vsync invite"
    purpose = "with the name that vsync nodes shows for this host" if replaces and not name else ""
    join = f"vsync join INVITATION --name {name}" if name else "vsync join INVITATION"
    return [site.at_daemon(site.member, invite, purpose), site.on_host(host, join)]


def _clear(site: Site, host: str) -> Step:
    return site.on_host(host, "vsync leave --force")


def _if_gone(found: Diagnosis, steps: Iterable[Step]) -> list[Step]:
    return only_if("gone", f"if {found.names} {'are' if len(found.nodes) > 1 else 'is'} permanently gone", steps)


def _removals(found: Diagnosis, site: Site) -> list[Step]:
    """One change moves one vote, and the last voter cannot be removed."""
    commands = [f"vsync nodes set {site.node} --votes 1"] if found.details.get("needs_vote") else []
    for name, votes in _to_remove(found, site).items():
        commands += [f"vsync nodes set {name} --votes {fewer}" for fewer in range(min(votes, 10) - 1, 0, -1)]
        commands.append(f"vsync nodes remove {name}")
    return [site.at_daemon(site.node, command) for command in commands]


def _to_remove(found: Diagnosis, site: Site) -> dict[str, int]:
    """A waiting host replaces its node as soon as the members have half of the votes (``check_quorum_lasts``).

    The removals end there, because a further one would hit the new node, and keep its host out for good.
    """
    absent = found.details.get("removable", {})
    emptied = [name for name in found.details.get("emptied", ()) if name in absent and site.admits]
    removed = {name: votes for name, votes in absent.items() if name not in emptied}
    surplus = sum(absent[name] for name in emptied) - (found.details.get("present_votes") or 1)
    for name in sorted(emptied, key=lambda name: -absent[name]):
        if surplus > 0 or absent[name] > 1:
            removed[name], surplus = absent[name], surplus - absent[name]
    return removed


def _not_emptied(found: Diagnosis) -> Diagnosis:
    return replace(found, nodes=tuple(name for name in found.nodes if name not in found.details.get("emptied", ())))


def _give_up_absent(found: Diagnosis, site: Site) -> list[Step]:
    """For a primary view that has no override."""
    if not (site.removes and found.details.get("removable")):
        return _if_gone(found, _removals(found, site))
    text = "autopilot removes absent nodes if the expected number of voters remains; to replace one, run vsync up"
    return _if_gone(found, [Step("wait", f"{text} on a new host")])


def _move_all(found: Diagnosis, site: Site, condition: str) -> list[Step]:
    """Without a quorum, each host must be told the addresses of all nodes."""
    everyone = found.details.get("everyone", ())
    if not site.managed or len(everyone) < 2:
        return []
    addresses = ",".join(["ADDRESS"] * found.details.get("links", 1))
    command = f"vsync move {' '.join(f'{name}={addresses}' for name in everyone)}"
    return only_if("all_moved", condition, [site.on_host(name, command) for name in everyone])


# -- daemons that do not run


@_remedy_of("absent_left", "absent_not_running", "stopped", *_BEFORE_START)
def _start(found: Diagnosis, site: Site) -> list[Step]:
    first = [_by_hand(*_BEFORE_START[found.code], found, site)] if found.code in _BEFORE_START else []
    starts = [site.daemon("start", name) for name in found.nodes or [site.node]]
    return [*first, *starts, *_give_up_absent(found, site)]


@_remedy_of("daemon_not_running")
def _not_there(found: Diagnosis, site: Site) -> list[Step]:
    elsewhere = only_if("elsewhere", "if vsyncd is running", [Step("look", "set VSYNC_URL or --url to its socket")])
    return [Step("look", f"find out why vsyncd exited ({site.log()})"), site.daemon("start", ""), *elsewhere]


@_remedy_of("daemon_waiting")
def _waiting(found: Diagnosis, site: Site) -> list[Step]:
    """The daemon's reason names its own remedy. Only two reasons leave a doubt that the operator must resolve."""
    if found.details.get("stopped"):
        return [site.daemon("start", "")]
    steps = [Step("wait", found.details.get("hint") or "wait, or start the missing hosts; the daemon keeps trying")]
    if _SECRET_REFUSED in found.cause and "stopped" in found.details:
        without = "if the cluster does not use autopilot"
        steps += only_if("invited", f"{without}, and lists this host", _join(site, "", "", replaces=True))
        steps += only_if("new", f"{without}, and has no node for this host", _join(site, "", "", replaces=False))
    if _FORMER_NODE in found.cause and (former := found.details.get("former_config")):
        admit = site.at_daemon(
            "", "vsync autopilot set --expect 3 --secret-file PATH", "with the options of vsync up"
        )
        rebuild = f"run vsync leave and delete {former} on each host, repeat vsync up, and create new client keys"
        lost = "if all nodes have lost their disks"
        steps += only_if("all_lost", lost, [site.on_host("", "vsync restore FILE"), admit])
        steps += only_if("start_over", f"{lost}, and there is no backup", [Step("look", rebuild)])
    return steps


@_remedy_of("socket_missing")
def _restart(found: Diagnosis, site: Site) -> list[Step]:
    return [
        Step("wait", "wait a moment; if this persists, restart vsyncd"),
        site.daemon("stop", ""),
        site.daemon("start", ""),
    ]


@_remedy_of("daemon_runtime_full")
def _make_room(found: Diagnosis, site: Site) -> list[Step]:
    return [Step("free_space", found.details.get("hint") or "")]


@_remedy_of("restart_pending")
def _finish_upgrade(found: Diagnosis, site: Site) -> list[Step]:
    prepare = Step("look", "follow the rolling upgrade in docs/operating.md, one node at a time")
    return [prepare, site.daemon("stop", found.node), site.daemon("start", found.node)]


@_remedy_of("service_disabled")
def _enable(found: Diagnosis, site: Site) -> list[Step]:
    unmask = ["systemctl unmask vsyncd"] if found.details.get("how") == "masked" else []
    return [Step("run", "", found.node, command) for command in (*unmask, "systemctl enable vsyncd")]


@_remedy_of("absent_silent")
def _silent(found: Diagnosis, site: Site) -> list[Step]:
    steps = [Step("power_on", f"if the host of {name} is down, power it on", name) for name in found.nodes]
    steps += [Step("repair_network", f"run vsync check on {found.names}; if vsyncd runs there, repair the network")]
    return steps + _give_up_absent(found, site)


@_remedy_of("next_start_fails")
def _next_start(found: Diagnosis, site: Site) -> list[Step]:
    command = "vsync check" if site.uses_directory else "vsyncd --check-config"
    return [Step("edit_file", f"run {command} on {found.node}, and correct the errors that it reports", found.node)]


@_remedy_of("file_unusable")
def _correct_file(found: Diagnosis, site: Site) -> list[Step]:
    return [_by_hand(*_BEFORE_START["start_bad_file"], found, site)]


# -- sick hosts


@_remedy_of("on_probation")
def _on_probation(found: Diagnosis, site: Site) -> list[Step]:
    end = site.at_daemon(site.member, shlex.join(["vsync", "nodes", "end-probation", found.node]))
    return [
        _by_hand("look", "check {nodes} for {hint}", found, site),
        Step("wait", "wait until the probation is over; it restarts whenever the node stops responding"),
        *only_if("repaired", f"if {found.node} is repaired", [end]),
    ]


# -- the quorum


@_remedy_of("no_quorum", "waits_for_all")
def _no_quorum(found: Diagnosis, site: Site) -> list[Step]:
    if not found.nodes:
        return [Step("look", "docs/quorum.md explains this result")]
    others = _not_emptied(found)
    steps = [Step("wait", f"restore contact with {others.names}")] if others.nodes else []
    steps += [site.daemon("start", name) for name in found.details.get("not_running", ())]
    if signs := found.details.get("signs_of_life"):
        steps.append(Step("look", f"do not override the quorum: {'; '.join(signs)}"))
    steps += _move_all(found, site, "if the other hosts have new addresses")
    if found.details.get("removable"):
        keep_off = Step(
            "keep_off", "make sure that vsyncd is off on them and stays off, or locks can have two holders"
        )
        override = site.at_daemon(site.node, "vsync bootstrap --override")
        if not others.nodes:
            keep_off = Step("keep_off", f"make sure that the old disks of {found.names} never run again")
        may_wait_for_joiner = found.code == "waits_for_all" and site.managed and len(found.nodes) == 1
        if may_wait_for_joiner and others.nodes:
            steps += _finish_join(found.nodes[0], override)
        all_gone = f"if {ALL_OTHERS}, are permanently gone"
        steps += only_if("gone", all_gone, [keep_off, override, *_removals(found, site)])
    return steps or [Step("wait", "wait a moment, and run vsync check again")]


@_remedy_of("waits_for_copies")
def _waits_for_copies(found: Diagnosis, site: Site) -> list[Step]:
    """The members have the quorum, so an override risks no second holder, but only the newest writes."""
    override = site.at_daemon(site.node, "vsync bootstrap --override", "to continue with what the members have")
    if_lost = only_if("gone", f"if the disks of {found.names} are permanently gone", [override])
    return [Step("wait", f"start {found.names}, or restore contact"), *if_lost]


@_remedy_of("states_at_limit")
def _states_at_limit(found: Diagnosis, site: Site) -> list[Step]:
    """There is no command if the limits already have their highest values."""
    shrink = Step("free_space", "remove data from the states, or delete some (vsync states ls)")
    if not (setting := found.details["setting"]):
        return [shrink]
    raise_limit = site.at_daemon(site.node, f"vsync config set {setting}")
    return [shrink, *only_if("wanted", "if the states should grow further", [raise_limit])]


@_remedy_of("states_outdated")
def _states_outdated(found: Diagnosis, site: Site) -> list[Step]:
    purpose = "with --from for each backup or export that you have"
    return [site.at_daemon(site.node, "vsync recover", purpose)]


def _finish_join(name: str, override: Step) -> list[Step]:
    """That host has no keys, and gets them only from a primary view."""
    keep_off = Step(
        "keep_off", f"make sure that the previous {name} is off, like {ALL_OTHERS}, or locks can have two holders"
    )
    repeat = f"repeat vsync join on {name}, with a new invitation from vsync invite --replace {name} if necessary"
    condition = f"if vsync join on {name} was interrupted before it started vsyncd"
    return only_if("joining", condition, [keep_off, override, Step("join", repeat, name)])


@_remedy_of("overridden")
def _overridden(found: Diagnosis, site: Site) -> list[Step]:
    if not (others := _not_emptied(found)).nodes:
        return _removals(found, site) or [_by_hand(*_BY_HAND["absent_emptied"], found, site)]
    keep_off = Step("keep_off", f"keep {others.names} off until the network to this node works")
    starts = [site.daemon("start", name) for name in others.nodes]
    return [keep_off, *starts, *_if_gone(found, _removals(found, site))]


@_remedy_of("quorum_at_risk")
def _quorum_at_risk(found: Diagnosis, site: Site) -> list[Step]:
    """``nodes`` are the absent ones. If their return suffices, the votes may be as the operator wants them."""
    changes = found.details.get("vote_changes", ())
    commands = [f"vsync nodes set {name} --votes {votes}" for name, votes in changes]
    if commands and found.details.get("tie_breaker"):
        switch = "vsync config set quorum.auto_tie_breaker="
        commands = [f"{switch}false", *commands, f"{switch}true"]
    steps = [site.at_daemon(site.node, command) for command in commands]
    if steps and not site.managed:
        steps.append(Step("edit_file", "paste the output of vsync nodes export into all configuration files"))
    if steps and not found.details.get("return_suffices"):
        return steps
    wait = Step("wait", f"bring back {found.names} before you stop a member, or remove the nodes that are gone")
    return [wait, *only_if("delayed", "if that will take long", steps)]


@_remedy_of("second_primary")
def _second_primary(found: Diagnosis, site: Site) -> list[Step]:
    """``nodes`` are the side that has to yield."""
    return [
        *(site.daemon("stop", name, force=True) for name in found.nodes),
        Step("repair_network", "repair the network between both sides, and check the data that the locks protect"),
        *(site.daemon("start", name) for name in found.nodes),
    ]


@_remedy_of("second_cluster", "node_lists_diverged")
def _two_sides(found: Diagnosis, site: Site) -> list[Step]:
    """No node can know which side is right."""
    text = "on each host of the side that should not exist, run vsync leave --force, and check the protected data"
    apart = Step(
        "look", "remove the hosts of each from the seeds of the other, and give them different join secrets"
    )
    steps = only_if("unwanted", "if there should be one cluster", [Step("look", text)])
    return steps + (only_if("wanted", "if both are intended", [apart]) if found.code == "second_cluster" else [])


# -- hosts with a past


@_remedy_of("removed", "replaced", "cloned", "unlisted")
def _outside(found: Diagnosis, site: Site) -> list[Step]:
    """The name of a replaced or cloned node belongs to another machine, so the steps must not name it."""
    host = found.details.get("address", "")
    if not site.managed:
        return _add_by_hand(found, site, host)
    if site.admits:
        return _returns_by_itself(found, site, host)
    if host or found.code in ("replaced", "cloned"):
        again = [_clear(site, host), *_join(site, host, "", replaces=False)]
        return [_clear(site, host), *only_if("wanted", "if that machine should be an additional node", again)]
    unwanted = only_if("unwanted", "if it should stay out of the cluster", [_clear(site, host)])
    return [_clear(site, host), *_join(site, host, site.node, replaces=False), *unwanted]


def _returns_by_itself(found: Diagnosis, site: Site, host: str) -> list[Step]:
    """Only a primary view knows who has removed a node, and it tells that to the host's daemon."""
    again = only_if("final", "if it stays out, because the removal was final", [_clear(site, host), site.up(host)])
    unwanted = only_if("unwanted", "if it should stay out of the cluster", [_clear(site, host)])
    return [site.up(host), *again, *unwanted]


def _add_by_hand(found: Diagnosis, site: Site, host: str) -> list[Step]:
    arguments = found.details.get("as_node")
    if not arguments or found.code == "replaced":
        return _as_reported(found, site)
    unwanted = only_if("unwanted", "if it should stay out of the cluster", [site.daemon("stop", host, force=True)])
    return [site.at_daemon(site.member, f"vsync nodes add {arguments}"), *unwanted]


@_remedy_of("missed_key")
def _missed_key(found: Diagnosis, site: Site) -> list[Step]:
    clear = [_clear(site, found.node)] if site.admits else []  # with a node on its disk, it would not ask
    return clear + _join(site, found.node, found.node, replaces=True)


@_remedy_of("foreign_cluster")
def _foreign_cluster(found: Diagnosis, site: Site) -> list[Step]:
    """Without a quorum this side cannot invite, and may be what is left of a cluster that was restored."""
    name = found.node
    if site.member == site.node:
        keep = only_if("gone", "if that host should stay in the other cluster", _removals(found, site))
        return [_clear(site, name), *_join(site, name, name, replaces=True), *keep]
    change_sides = [_clear(site, ""), *_join(replace(site, member=name), "", site.node, replaces=False)]
    return [
        *only_if("wanted", "if this cluster is the right one", [_clear(site, name)]),
        *only_if("unwanted", "if the other cluster is the right one", change_sides),
    ]


@_remedy_of("called_by_other_cluster")
def _called(found: Diagnosis, site: Site) -> list[Step]:
    rejoin = [_clear(site, ""), *_join(replace(site, member=ANY_MEMBER), "", "", replaces=True)]
    look = Step("look", "run vsync check on the hosts of the cluster that had a node at this address")
    return [look, *only_if("unwanted", "if this host belongs to that cluster", rejoin)]


@_remedy_of("disk_lost", "disk_damaged", "files_deleted", "setup_unfinished", "not_a_node")
def _without_state(found: Diagnosis, site: Site) -> list[Step]:
    if not site.managed:
        remove = Step("edit_file", f"delete {found.details['state_dir']}; the node then starts with an empty disk")
        return [remove, site.daemon("start", "")]
    steps = [site.daemon("stop", "")] if found.code == "files_deleted" else []
    if found.code == "disk_damaged":
        steps.append(_clear(site, ""))
    site = replace(site, member=found.details.get("member") or ANY_MEMBER)
    as_new = only_if("new", "if the cluster has no node for this host", steps + _join(site, "", "", replaces=False))
    restore = only_if(
        "all_lost", "if all nodes have lost their disks", [*steps, site.on_host("", "vsync restore FILE")]
    )
    if found.details.get("only_node"):
        return as_new + restore
    rejoin = steps + _join(site, "", site.node, replaces=True)
    if not site.admits and not found.details.get("member"):  # the lost files would have told
        as_new += only_if("autopilot", "if the cluster uses autopilot", [*steps, site.up("")])
    if found.code == "disk_lost":
        mount = [Step("repair_disk", "mount it"), site.daemon("start", "")]
        return rejoin + only_if("unmounted", "if the disk is intact", mount) + as_new + restore
    return rejoin if found.details.get("member") else rejoin + as_new


@_remedy_of("init_unfinished")
def _finish_init(found: Diagnosis, site: Site) -> list[Step]:
    return [site.on_host("", "vsync init")]


@_remedy_of("address_lost")
def _address_lost(found: Diagnosis, site: Site) -> list[Step]:
    me = site.node
    steps = [Step("restore_address", "restore that address on the host (ip address)", me)]
    steps += [site.daemon("start", me)] if found.details.get("stopped") else []
    if site.managed:
        move = [site.on_host(me, "vsync move" + " --address ADDRESS" * found.details.get("links", 1))]
    else:
        move = [
            site.daemon("stop", me),
            site.at_daemon(ANY_MEMBER, f"vsync nodes set {me} --address ADDRESS"),
            Step("edit_file", "paste the output of vsync nodes export into all configuration files"),
            site.daemon("start", me),
        ]
    if site.admits and found.details.get("member"):
        move = [site.up(me)]
    steps += only_if("moved", "if the host should keep its new address", move)
    return steps + _move_all(found, site, "if all hosts have new addresses")


@_remedy_of("other_address")
def _other_address(found: Diagnosis, site: Site) -> list[Step]:
    """A caller tells only the address of its first link."""
    name, address = found.node, found.details.get("address", "ADDRESS")
    addresses = address + ",ADDRESS" * (found.details.get("links", 1) - 1)
    move = site.on_host(site.node, shlex.join(["vsync", "move", f"{name}={addresses}"]))
    return [
        *only_if("moved", f"if {name} has moved there", [move]),
        *only_if("copy", f"if that machine is a copy or a predecessor of {name}", [_clear(site, address)]),
    ]


# -- keys, settings and locks


@_remedy_of("key_change_unfinished")
def _finish_key_change(found: Diagnosis, site: Site) -> list[Step]:
    if not site.managed:
        return [Step("edit_file", "finish the key rotation: see vsync keys show")]
    rotate = site.at_daemon(site.member, "vsync keys rotate")
    if not found.nodes:
        return [rotate]
    force = site.at_daemon(site.member, "vsync keys rotate --force")
    without = only_if("gone", f"if {found.names} cannot return with the same disk", [force])
    return [Step("wait", f"bring back {found.names}"), rotate, *without]


@_remedy_of("votes_held_back")
def _give_votes(found: Diagnosis, site: Site) -> list[Step]:
    return [site.at_daemon(site.node, "vsync config set quorum.auto_tie_breaker=false")]


@_remedy_of("setting_differs")
def _setting(found: Diagnosis, site: Site) -> list[Step]:
    for_all = site.at_daemon(site.member, f"vsync config set {found.details['setting']}")
    correct = Step("edit_file", "correct the file and restart vsyncd there", found.node)
    return [correct, *only_if("wanted", "if all nodes should use that value", [for_all])]


@_remedy_of("short_stalls")
def _calm_timers(found: Diagnosis, site: Site) -> list[Step]:
    """The command is for the checked host, because another may still have a release without the option."""
    steps = [site.at_daemon(site.node, f"vsync config set --timers {CALM.name}")]
    if not site.managed:
        steps.append(Step("edit_file", f"set {found.details['setting']} under [timing] in all configuration files"))
    return only_if("wanted", "if a slower failover is acceptable", steps)


@_remedy_of("small_packets_only")
def _mtu(found: Diagnosis, site: Site) -> list[Step]:
    text = f"give the switch ports and tunnels between {found.details['ends']} the MTU of the hosts"
    text += "; or set [cluster] mtu to the smallest one" if found.details["udp"] else ""
    return [Step("repair_network", text)]


@_remedy_of("draining", "waits_for_draining")
def _draining(found: Diagnosis, site: Site) -> list[Step]:
    name = found.node or site.node
    undo = only_if("unwanted", "if no restart is planned", [site.at_daemon(name, "vsync drain --undo")])
    return [site.daemon("stop", name), site.daemon("start", name), *undo]


@_remedy_of("waits_for_fencing")
def _fencing(found: Diagnosis, site: Site) -> list[Step]:
    if not found.node:
        return _as_reported(found, site)
    agent = (
        f"wait for the fence agent in [dlm.fencing.{found.node}]; if it is missing or fails, configure or repair it"
    )
    confirm = site.at_daemon(site.node, f"dlm fence-ack {found.node}")
    return [Step("wait", agent), *only_if("down", f"if {found.node} is certainly down", [confirm])]


@_remedy_of("long_wait")
def _long_wait(found: Diagnosis, site: Site) -> list[Step]:
    command, holder = found.details.get("command"), found.details.get("holder")
    if not command:
        return [Step("wait", "restore the quorum first; this node grants no locks without it")]
    step = site.at_daemon(site.node, command, found.details.get("hint") or "")
    if holder is None:
        return [step]
    if holder == "parked":
        return [Step("wait", "wait until the lock is resumed or expires")]
    if holder == "orphan":  # its process has exited, and another one may have that ID by now
        return [Step("wait", "let a program adopt the orphan"), *only_if("stuck", "if none will", [step])]
    if holder == "remote":
        stop = Step("look", "if that client is stuck, stop it on its own host; a claimed pid is not verified")
        return [stop, *only_if("stuck", "if it cannot be stopped", [step])]
    return [Step("look", "if that process is stuck, kill it"), *only_if("stuck", "if it cannot be killed", [step])]


CODES = frozenset((*_BY_HAND, *_PROCEDURES))  #: those that have a remedy here


# -- uncertainty -----------------------------------------------------------------------------------------------
# The findings whose cause is inferred from a symptom, and what else could explain that symptom.
#
# A code that is not listed here reports what a node has observed directly.

_PATH = "the check cannot tell where the packets are lost"
_SYMPTOM = "only the symptom is known, not what causes it"
_UNKNOWN = "the reason is not known"

#: By code.
UNCERTAINTY = {
    "absent_apart": _UNKNOWN,
    "absent_died": "another machine with that address, or a firewall that rejects connections, looks the same",
    "absent_from_group": "vsyncd may be stopped there, or use another cluster name",
    "absent_not_running": "a new address, another machine with this one, or a rejecting firewall looks the same",
    "absent_silent": "a host that is down looks the same as a network fault, a new address or a paused daemon",
    "absent_stalled": "a proxy in front of the port, or a different program on it, can look the same",
    "address_misleads": "the check cannot tell whether the address, a host name or a port forwarding is wrong",
    "address_taken": "a host that answers ARP requests for others (proxy ARP) looks the same",
    "bad_frame": "the sender may be a different program, such as a port scanner",
    "called_by_other_cluster": "the caller is not authenticated, and may be any host with a wrong address or key",
    "clock_differs": "the median of all clocks is assumed to be right",
    "daemon_no_answer": _UNKNOWN,
    "daemon_not_running": "the node's files were not examined, so the reason is not known",
    "daemon_refused": _UNKNOWN,
    "direct_path_closed": "a firewall is a guess: loss, delay, or another process on that port looks the same",
    "disk_lost": "a disk that is not mounted looks the same as one that was wiped",
    "join_port_closed": "a firewall is a guess: the port may not be published, or be open at another address",
    "join_port_no_tls": "a different program or a proxy on that port looks the same",
    "kept_out": _SYMPTOM,
    "link_down": _PATH,
    "no_view": _UNKNOWN,
    "not_joined": "the members may be down, behind a firewall, or unable to reach this node's address",
    "on_probation": _SYMPTOM,
    "other_address": "a node that has moved looks the same as a copy of its disk",
    "packet_loss": f"{_PATH}; an overloaded host also loses packets",
    "path_broken": _PATH,
    "path_one_way": _PATH,
    "paused": _SYMPTOM,
    "replica_lags": _SYMPTOM,
    "replica_silent": _SYMPTOM,
    "restart_pending": "this command may belong to a different installation than the daemon",
    "ring_port_closed": "a firewall is a guess: packet loss, a wrong MTU or a changed address can look the same",
    "ring_unstable": _SYMPTOM,
    "route_diverted": "that route may be intended, and the node may be absent for another reason",
    "setup_unfinished": "a deleted file looks the same as an interrupted join",
    "small_packets_only": "the MTU is a guess: a firewall that drops fragments looks the same",
    "socket_missing": "the check cannot tell which of these is the case",
}
