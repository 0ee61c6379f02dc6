"""``vsync start``, ``stop`` and ``leave``: the commands for a host that is a node already."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from vsync.cli.host.common import directory_option, json_option, tell, wait_option
from vsync.cli.options import EXIT_NOT_PRIMARY, print_json, seconds
from vsync.cluster.lifecycle import Command
from vsync.errors import ConfigError, VsyncError

if TYPE_CHECKING:
    from vsync.cluster.setup.place import Place


START_S = 60.0  #: until the daemon answers
QUORUM_S = 3.0  #: without ``--wait``; the other hosts may be started only after this one
STATUS_S = 2.0  #: a daemon that hangs is stopped without --force

_READY = "This host is ready for vsync join."
_OUTCOMES = {
    "nothing": "Nothing to do: this host is not a node.",
    "left": f"The node has left the cluster, and its keys are deleted. {_READY}",
    "ended": f"The cluster no longer exists, and its keys are deleted. {_READY}",
    "gave_up": "This host no longer waits for a cluster, and its seeds and join secret are deleted.",
    "cleared": f"If the cluster still lists this node, run vsync nodes remove NODE on a member. {_READY}",
}


@click.command()
@directory_option
@click.option(
    "--wait", type=seconds, help="Wait up to this long for quorum, and exit with code 3 if it is not reached."
)
@json_option
def start(folder: str | None, wait: float | None, as_json: bool) -> int:
    """Start this host's node if it is not already running.

    It also enables the systemd service, so that the node starts at boot. It never creates a cluster, unless
    "vsync up" has told this host to found one.
    """
    from vsync.cluster.setup import readiness
    from vsync.cluster.setup.host_survey import survey
    from vsync.cluster.setup.leave import take_votes_back
    from vsync.cluster.setup.place import Place
    from vsync.cluster.setup.service import Daemon, NotReady

    with Place.of(folder).opened(create=False) as place:
        host, daemon = survey(place, is_start=True), Daemon(place)
        host.decide(Command.UP if place.has_seeds else Command.START)  # with seeds, the daemon finds its way back
        daemon.start()
        daemon.first_status(START_S)
    problem, is_primary, seconds = "", False, QUORUM_S if wait is None else wait
    try:
        daemon.wait(readiness.for_a_primary_view, seconds)
        is_primary = True
        take_votes_back(place, tell)
        daemon.wait(readiness.for_the_next_stop, seconds)
    except NotReady as e:
        problem = e.why
    names = survey(place, ask=False).names if place.has_seeds else host.names  # it may have joined meanwhile
    node = names.node if names.cluster else None
    if as_json:
        print_json({"node": node, "primary": is_primary, "url": place.socket})
    elif problem:
        tell(f"{f'Node {node}' if node else 'The daemon'} is running, but is not ready: {problem}")
    else:
        tell(f"Node {node} is running, and is a member of cluster {names.cluster}.")
    return EXIT_NOT_PRIMARY if problem and wait is not None else 0


@click.command()
@directory_option
@click.option("--force", is_flag=True, help="Stop the node even if the other members then lose their quorum.")
@json_option
def stop(folder: str | None, force: bool, as_json: bool) -> int:
    """Stop this host's node, and wait until its daemon has exited.

    The node still belongs to the cluster, and keeps its vote. If the other members need it for their quorum, the
    command refuses. To stop all nodes, pass --force.
    """
    from vsync.cluster.setup.place import Displaced, Place
    from vsync.cluster.setup.service import Daemon

    place = Place.of(folder)
    try:
        place = place.configured()
    except Displaced:
        raise
    except VsyncError:
        pass  # a mistake in the configuration must not keep a daemon running
    stranded = _members_that_need_this_node(place)
    if stranded and not force:
        raise ConfigError(
            f"without this node, {', '.join(stranded)} would have no quorum, and programs could lose their locks; "
            f"start any absent nodes first, or run vsync stop --force{place.option}"
        )
    was_running = Daemon(place).stop()
    if as_json:
        print_json({"needed": was_running, "quorum_lost": bool(stranded)})
    else:
        tell("The node has stopped." if was_running else f"Nothing to do: no daemon uses {place.state_dir}.")
    return 0


def _members_that_need_this_node(place: Place) -> list[str]:
    """Return the other members if they lose the quorum when this node stops."""
    from vsync.client.probe import probe
    from vsync.monitoring.health.finding import is_primary
    from vsync.monitoring.health.votes import needed_members

    try:
        status = probe(place.socket, timeout=STATUS_S).status
    except (VsyncError, OSError):
        return []
    if status is None or not is_primary(status) or status["node"]["name"] not in needed_members(status):
        return []
    return [row["name"] for row in status["nodes"] if row["member"] and not row["local"]]


@click.command()
@directory_option
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--force", is_flag=True, help="Only stop the node and delete its files, without notifying the cluster."
)
@wait_option
@json_option
def leave(folder: str | None, yes: bool, force: bool, wait: float, as_json: bool) -> int:
    """Remove this host from its cluster, leaving it ready to join again.

    The other nodes keep their quorum and their locks. This node's keys and state are deleted, and its configuration
    file is renamed to vsyncd.toml.old. If this is the only node, the cluster ceases to exist.
    """
    from vsync.cluster.setup.leave import leave
    from vsync.cluster.setup.place import Place

    def confirm(question: str) -> None:
        if not yes:
            click.confirm(question, abort=True, err=True)

    with Place.of(folder).opened(create=False, any_config=force) as place:
        outcome = leave(place, force, wait, tell, confirm).value
    if as_json:
        print_json({"outcome": outcome})
    else:
        tell(_OUTCOMES[outcome])
    return 0
