"""``vsync start``, ``stop`` and ``leave``: the commands for a host that is a node already."""

from __future__ import annotations

import click

from vsync.cli.host.common import directory_option, json_option, tell, wait_option
from vsync.cli.options import EXIT_NOT_PRIMARY, print_json, seconds
from vsync.errors import VsyncError
from vsync.status.lifecycle import Command

__all__ = ["leave", "start", "stop"]

START_S = 60.0  #: until the daemon answers
QUORUM_S = 3.0  #: without ``--wait``; the other hosts may be started only after this one

_READY = "This host is ready for vsync join."
_OUTCOMES = {
    "nothing": "Nothing to do: this host is not a node.",
    "left": f"The node has left the cluster, and its keys are deleted. {_READY}",
    "ended": f"The cluster no longer exists, and its keys are deleted. {_READY}",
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

    It also enables the systemd service, so that the node starts at boot. It never creates a cluster.
    """
    from vsync.setup import readiness
    from vsync.setup.leave import take_votes_back
    from vsync.setup.place import Place
    from vsync.setup.service import Daemon, NotReady
    from vsync.setup.survey import survey

    with Place.of(folder).opened(create=False) as place:
        host, daemon = survey(place), Daemon(place)
        host.decide(Command.START)
        daemon.start()
        daemon.wait(lambda status: "", START_S)
    problem = ""
    try:
        daemon.wait(readiness.for_a_primary_view, QUORUM_S if wait is None else wait)
    except NotReady as e:
        problem = e.why
    else:
        take_votes_back(place, tell)
    if as_json:
        print_json({"node": host.names.node, "primary": not problem, "url": place.socket})
    elif problem:
        tell(f"Node {host.names.node} is running, but is not ready: {problem}")
    else:
        tell(f"Node {host.names.node} is running, and is a member of cluster {host.names.cluster}.")
    return EXIT_NOT_PRIMARY if problem and wait is not None else 0


@click.command()
@directory_option
@json_option
def stop(folder: str | None, as_json: bool) -> int:
    """Stop this host's node, and wait until its daemon has exited.

    The node still belongs to the cluster, and keeps its vote.
    """
    from vsync.setup.place import Displaced, Place
    from vsync.setup.service import Daemon

    place = Place.of(folder)
    try:
        place = place.configured()
    except Displaced:
        raise
    except VsyncError:
        pass  # a mistake in the configuration must not keep a daemon running
    was_running = Daemon(place).stop()
    if as_json:
        print_json({"needed": was_running})
    else:
        tell("The node has stopped." if was_running else f"Nothing to do: no daemon uses {place.state_dir}.")
    return 0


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
    from vsync.setup.leave import leave
    from vsync.setup.place import Place

    def confirm(question: str) -> None:
        if not yes:
            click.confirm(question, abort=True, err=True)

    with Place.of(folder).opened(create=False, any_config=force) as place:
        outcome = leave(place, force, wait, confirm).value
    if as_json:
        print_json({"outcome": outcome})
    else:
        tell(_OUTCOMES[outcome])
    return 0
