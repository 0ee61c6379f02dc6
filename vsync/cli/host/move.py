"""``vsync move``: changes the address of this node, or of several."""

from __future__ import annotations

import shlex

import click

from vsync.cli.host.common import directory_option, json_option, tell
from vsync.cli.options import EXIT_NOT_PRIMARY, print_json, seconds

QUORUM_S = 5.0  #: without ``--wait``; the other hosts may be moved only after this one


@click.command()
@click.argument("pairs", nargs=-1, metavar="[NODE=ADDRESS]...")
@click.option(
    "--address",
    "addresses",
    multiple=True,
    metavar="HOST[:PORT]",
    help="The new address of this node. Repeat for each network. The port defaults to the current port.",
)
@directory_option
@click.option(
    "--wait", type=seconds, help="Wait up to this long for quorum, and exit with code 3 if it is not reached."
)
@json_option
def move(
    pairs: tuple[str, ...], addresses: tuple[str, ...], folder: str | None, wait: float | None, as_json: bool
) -> int:
    """Change the addresses of nodes.

    The nodes keep their stored state, keys and votes. The command restarts this host's daemon if necessary.

    To move one node, run the command on its host with --address. To move several, run it on every host with the
    same NODE=ADDRESS arguments. If a node is on several networks, separate its addresses with commas.
    """
    from vsync.cluster.setup import readiness
    from vsync.cluster.setup.move import THIS_NODE, move
    from vsync.cluster.setup.place import Place
    from vsync.cluster.setup.service import Daemon, NotReady

    wishes = _by_name(pairs) | ({THIS_NODE: addresses} if addresses else {})
    if not wishes:
        raise click.UsageError("specify --address for this node, or NODE=ADDRESS for each node that moves")
    with Place.of(folder).opened(create=False) as place:
        moved = move(place, wishes)
    problem = ""
    try:
        Daemon(place).wait(readiness.for_a_primary_view, QUORUM_S if wait is None else wait)
    except NotReady as e:
        problem = e.why
    line = shlex.join(["vsync", "move", *(f"{name}={','.join(new)}" for name, new in moved.addresses.items())])
    if as_json:
        print_json({**moved._asdict(), "primary": not problem, "command": line})
    else:
        for name, new in moved.addresses.items():
            if name in moved.remaining:
                tell(f"Node {name} is still a member at its old address. Run the same command on its host.")
            else:
                tell(f"Node {name} is listed at {', '.join(new)}.")
        tell("Remote clients keep their keys. Update any of their URLs that contain an old address.")
        if problem:
            tell(f"Node {moved.node} is running, but is not ready: {problem}")
            tell(
                "Run this on every other host, if you have not already: "
                f"{line}{'' if place.is_system else ' --dir DIR'}"
            )
    return EXIT_NOT_PRIMARY if problem and wait is not None else 0


def _by_name(pairs: tuple[str, ...]) -> dict[str, tuple[str, ...]]:
    wishes = {}
    for pair in pairs:
        name, _, addresses = pair.partition("=")
        if not name or not addresses:
            raise click.UsageError(f"{pair!r} is not NODE=ADDRESS; to move only this node, use --address")
        if name in wishes:
            raise click.UsageError(f"{name} is named twice; separate the addresses of its networks with commas")
        wishes[name] = tuple(addresses.split(","))
    return wishes
