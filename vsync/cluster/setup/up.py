"""``vsync up``: the one command for every host and every boot.

It only stores what the user has specified, and starts the daemon. The daemon does the rest
(``vsync.cluster.seeds``), so it also does it at the next boot, and after the cluster has retired its node.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, NamedTuple, NoReturn

from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.keystore.join_secret import TAKEN_LITERALLY
from vsync.cluster.keystore.wishes import Wishes
from vsync.cluster.lifecycle import Action, Command, HostState
from vsync.cluster.setup.host_survey import check_unchanged, own_listen, survey
from vsync.cluster.setup.place import Place
from vsync.cluster.setup.service import Daemon, daemon_environment
from vsync.config import addresses
from vsync.config.file import (
    DEFAULT_CLUSTER,
    check_declared,
    load_daemon,
    load_site,
    refuse_client_keys,
    timing_table,
)
from vsync.errors import ConfigError
from vsync.helpers.first_process import defer_sigterm
from vsync.transport.address import may_be_elsewhere
from vsync.types.presets import Preset
from vsync.types.settings import Settings


class Network(NamedTuple):
    """The options that go into the configuration file; empty where the user has not chosen."""

    cluster: str
    transport: str
    listen: Sequence[str]
    timers: Preset | None = None

    @property
    def timing(self) -> dict[str, Any]:
        """The table ``[timing]``. A cluster adopts it in its first view, if the files of all founders have it.

        From there the daemon also learns for how long the locks of a lost cluster may still be valid.
        """
        changes = self.timers.changes(Settings().by_key()) if self.timers else {}
        return {key.removeprefix("timing."): ms for key, ms in changes.items()}


def prepare(place: Place, wishes: Wishes, network: Network, foreground: bool, tell: Callable[[str], None]) -> bool:
    """Write the files for the daemon. Return false if they were up to date. Raises ``VsyncError``."""
    if foreground and Daemon(place).is_running():
        raise ConfigError(
            f"a daemon already uses {place.state_dir}; run vsync stop{place.option} first, or omit --foreground"
        )
    host = survey(place, ask=False)
    if host.stored is not None and network.cluster not in ("", host.stored.cluster):
        host = replace(host, state=HostState.FOREIGN)
    action = host.decide(Command.UP)
    if host.stored is not None and not place.config.exists():
        raise ConfigError(f"{place.config} is missing; restore it, or run vsync leave --force{place.option}")
    cluster = addresses.checked_name(network.cluster or DEFAULT_CLUSTER, "--cluster")
    listen = addresses.listening(network.listen, wishes.addresses) if network.listen else ()
    difference = place.config.exists() and _difference(place, network, listen)
    if host.stored is not None:
        wishes = _with_secret_of_cluster(wishes, host.stored, tell)
        _check_node(place, host.stored, wishes, network, tell)
    elif difference and place.is_declared:
        raise ConfigError(f"{place.config} {difference}, or omit the option")
    # The pledge is written before the marker and before a generated configuration. So either of them without a
    # pledge shows a lost disk.
    is_unused = host.state is HostState.WIPED and place.is_unused()
    has_been_node = not (host.state is HostState.NEW or is_unused) or place.has_former_config
    may_found = bool(wishes.expect) and (not has_been_node or place.has_only_waited())
    if may_found and place.is_declared:
        _check_declaration(place)
    elif host.stored is None and place.config.exists() and not difference:
        check_declared(str(place.config), may_found)
    changed = place.write_wishes(wishes, has_been_node)
    try:
        place.mark_used()
    except ConfigError as e:
        if may_found:
            raise
        tell(str(e))  # a full disk must not keep a node from starting
    if host.stored is None and difference:
        Daemon(place).stop()
        tell(f"The previous configuration does not match the options, and was renamed to {place.config}.old.")
        has_only_waited = place.has_only_waited()
        place.set_config_aside()
        if has_only_waited:
            place.note_no_cluster()
    if (daemon := Daemon(place)).is_running() and not daemon.uses_seeds():
        if action is Action.SEEK:  # it is in no ring, and would never ask the seeds
            daemon.stop()
        elif changed:
            tell("The daemon was started without seeds, and will use them from its next start.")
    if not place.config.exists():
        transport = {"transport": network.transport}
        place.write_config(cluster, transport, listen, log_file=not foreground, timing=network.timing)
        changed = True
    if foreground and (log_file := load_daemon(str(place.config), None).log_file):
        tell(f"The daemon logs to {log_file}. To log to standard error, delete log_file from {place.config}.")
    return changed


def _check_declaration(place: Place) -> None:
    refuse_client_keys(str(place.config))
    check_declared(str(place.config), may_found=True)
    if not place.can_be_marked():
        raise ConfigError(
            f"neither {place.config.parent} nor {place.state_dir.parent} can be written, so this host could not "
            "tell a first start from a lost disk; make one of them writable, or omit --expect"
        )


def become_daemon(place: Place) -> NoReturn:
    """Replace this process with ``vsyncd``."""
    command = [sys.executable, "-P", "-m", "vsync.daemon", "--config", str(place.config)]
    sys.stderr.flush()
    defer_sigterm()
    os.execve(command[0], command, daemon_environment())


def _difference(place: Place, network: Network, listen: Sequence[str]) -> str:
    """Return how the file differs from the options and how to correct it, or nothing."""
    site = load_site(str(place.config), all_keys=False)
    for option, given, in_file in (
        ("--cluster", network.cluster, site.cluster),
        ("--transport", network.transport, site.transport.kind),
        ("--listen", listen, site.transport.listen),
    ):
        if given and given != in_file:
            return f"contradicts {option}; edit it"
    missing = _missing_timers(place, network)
    return missing and f"lacks values of --timers; add {missing} under [timing]"


def _missing_timers(place: Place, network: Network) -> str:
    """A value that the operator has edited counts as present."""
    present = timing_table(str(place.config))
    return ", ".join(f"{key} = {ms}" for key, ms in network.timing.items() if key not in present)


def _with_secret_of_cluster(wishes: Wishes, stored: StoredNode, tell: Callable[[str], None]) -> Wishes:
    """A node founds nothing, so it needs only the reading that its cluster has."""
    known = stored.store.autopilot and stored.store.autopilot.secret
    if not known or known not in (wishes.secret, wishes.literal):
        return wishes
    if known == wishes.literal:
        tell(f"Warning: {TAKEN_LITERALLY}.")
    return replace(wishes, secret=known, literal=None)


def _check_node(
    place: Place, stored: StoredNode, wishes: Wishes, network: Network, tell: Callable[[str], None]
) -> None:
    """The options of a new node must not contradict an existing one. The cluster's own settings take precedence."""
    listen = own_listen(place, network.listen, wishes.addresses)
    is_unchanged = set(wishes.addresses) <= set(stored.own.addresses)  # then no name server delays the start
    if not is_unchanged and not may_be_elsewhere(listen, stored.own):
        check_unchanged(stored.own, "", wishes.addresses, place.option)
    if network.transport not in ("", transport := load_site(str(place.config), all_keys=False).transport.kind):
        tell(f"--transport is ignored: the cluster already exists and uses {transport}.")
    if network.timers and _missing_timers(place, network):
        command = f"vsync config set --timers {network.timers.name}"
        tell(f"--timers is ignored: this host is already a node. To change the cluster's timers, run {command}.")
    known = stored.store.autopilot
    if known is None:
        tell("This cluster admits no hosts by a join secret. To change that, run vsync autopilot set.")
    elif known.secret != wishes.secret:
        tell("This is not the join secret of the cluster. To make it that, run vsync autopilot set.")
    elif wishes.expect not in (0, known.expect) or wishes.remove_after_ms not in (0, known.remove_after_ms):
        tell(
            "--expect or --remove-after differs from the cluster's setting. To change it, run vsync autopilot set."
        )
