"""``vsync init``, ``join`` and ``adopt``: the ways into a cluster that manages its nodes and keys."""

from __future__ import annotations

import contextlib
import shlex
import sys
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

import click

from vsync.cli.options import daemon_options, manage, print_json, seconds
from vsync.cli.render import when_votes_come
from vsync.client.client import connect
from vsync.helpers.files import as_text
from vsync.helpers.text_table import say
from vsync.keystore import ports
from vsync.node_list import parse_address

if TYPE_CHECKING:
    from vsync.setup.place import Place

__all__ = ["adopt", "init", "join"]

_MOST_INPUT = 1 << 16


def _node_options(command: Callable[..., Any]) -> Callable[..., Any]:
    options = (
        click.option("--dir", "folder", metavar="DIR", help="Keep all files there; needs no root and no systemd."),
        click.option("--name", default="", help="Of the node. Default: that of the host."),
        click.option(
            "--address", "addresses", multiple=True, metavar="HOST[:PORT]",
            help="Where other nodes reach it; again for each network. Default: by the routes, with port 7410.",
        ),
        click.option("--wait", type=seconds, default="60s", show_default=True, help="For the other nodes."),
        click.option("--json", "as_json", is_flag=True, help="JSON instead of sentences."),
    )  # fmt: skip
    for option in reversed(options):
        command = option(command)
    return command


@click.command()
@_node_options
@click.option("--cluster", default="", metavar="NAME", help="Of the cluster. Default: vsync.")
@click.option("--transport", type=click.Choice(["zmq", "udp"]), help="Default: zmq.")
def init(folder: str | None, wait: float, as_json: bool, transport: str | None, **wishes: Any) -> int:
    """Begin a cluster on this host, and print a line for each of two further hosts.

    It makes key and configuration, and installs and starts the service. Run again, it finishes what is left.
    """
    from vsync.setup.init import Wishes, init

    with _place(folder) as place:
        status, invitations = init(place, Wishes(transport=transport or "", **wishes), wait, _tell)
    _report(place, status, as_json, invitations=invitations)
    if invitations and not as_json:
        hosts = "each line on one further host" if len(invitations) > 1 else "this line on a further host"
        how = "as root" if place.is_system else "with --dir and a folder of its own"
        _tell(f"Run {hosts}, {how}, before {min(row['expires'] for row in invitations)}. Keep them secret.")
        for row in invitations:
            say(f"vsync join {row['text']}")
    return 0


@click.command()
@click.argument("words", nargs=-1, metavar="[INVITATION]")
@_node_options
def join(
    words: tuple[str, ...], folder: str | None, name: str, addresses: tuple[str, ...], wait: float, as_json: bool
) -> int:
    """Make this host a node of the cluster that gave the invitation.

    Without INVITATION, or with -, it is read from standard input, where other users cannot see it. Run again, the
    command finishes what is left.
    """
    from vsync.keystore.invitation import Invitation
    from vsync.setup.join import join

    invitation = Invitation.parse(_standard_input() if words in ((), ("-",)) else " ".join(words))
    with _place(folder) as place:
        status = join(place, invitation, name, addresses, wait, _tell)
    _report(place, status, as_json)
    return 0


@click.command()
@daemon_options
@click.option("--force", is_flag=True, help="No member has the present keys any more: go on with this node's.")
def adopt(url: str | None, as_json: bool, force: bool) -> int:
    """Let a cluster with hand-written files manage its nodes and keys.

    All nodes must be members. From then on their key files and key lists do not count, and vsync invite, keys
    rotate and clients act on all nodes. Open the third TCP port after each node's own between the hosts first.
    """
    with connect(url, "vsync") as client:
        answer = manage(client, "adopt", anew=force)
    if as_json:
        print_json(answer)
    elif answer["needed"]:
        say("The cluster manages its nodes and keys. Its key files and key lists do not count any more.")
    else:
        say("Nothing to do: the cluster is managed")
    return 0


@contextlib.contextmanager
def _place(folder: str | None) -> Iterator[Place]:
    from vsync.install.system import install_service
    from vsync.setup.place import Place

    with Place.of(folder).opened() as place:
        if place.is_system:
            install_service()
        yield place


def _standard_input() -> str:
    if sys.stdin is None:
        return ""
    if sys.stdin.isatty():
        _tell("Paste the invitation:")
        return as_text(sys.stdin.buffer.readline(_MOST_INPUT))
    return as_text(sys.stdin.buffer.read(_MOST_INPUT))


def _report(place: Place, status: Mapping[str, Any], as_json: bool, **more: object) -> None:
    own = next(row for row in status["nodes"] if row["id"] == status["node"]["id"])
    if as_json:
        node = {key: own[key] for key in ("id", "name", "address", "votes")}
        paths = {"url": place.socket, "config": place.config}
        print_json({"cluster": status["cluster"], "node": node, **paths, **more})
        return
    members = sum(row["member"] for row in status["nodes"])
    others = f"one of {members} members" if members > 1 else "the only member"
    _tell(f"Node {own['name']} at {own['address']} is {others} of cluster {status['cluster']}.")
    if own["id"] in status["key_store"]["votes_due"]:
        _tell(f"It serves locks already, and gets its vote {when_votes_come(status)}.")
    kinds = "TCP and UDP" if status["transport"]["name"] == "udp" else "TCP"
    for first in dict.fromkeys(parse_address(address)[1] for address in own["address"].split(", ")):
        _tell(f"Other hosts must reach its {kinds} ports {first} to {first + ports.COUNT - 1}.")
    if not place.is_system:
        _tell(f"For programs and commands: export VSYNC_URL={shlex.quote(str(place.socket))}")
        lock = shlex.quote(str(place.state_dir / "lock"))
        _tell(f"To stop the node: kill $(cat {lock}). This command starts it again.")


def _tell(line: str) -> None:
    say(line, err=True)
