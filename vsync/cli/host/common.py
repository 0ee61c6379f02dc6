"""The options and the output that the host commands share."""

from __future__ import annotations

import contextlib
import shlex
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

import click

from vsync.cli.options import print_json, seconds
from vsync.cli.render import when_votes_come
from vsync.cluster.keystore import ports
from vsync.helpers.text_table import say
from vsync.types.node_list import parse_address

if TYPE_CHECKING:
    from vsync.cluster.setup.place import Place


directory_option = click.option(
    "--dir",
    "folder",
    metavar="DIR",
    help="The directory that contains the node's files. Default: use the systemd service.",
)
listen_option = click.option(
    "--listen",
    multiple=True,
    metavar="HOST[:PORT]",
    help="The local address to listen on, if --address is translated to it (NAT). Pass one for each --address.",
)
wait_option = click.option(
    "--wait", type=seconds, default="60s", show_default=True, help="How long to wait for the other nodes."
)
json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")


def node_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of a command that creates a node."""
    options = (
        click.option(
            "--dir",
            "folder",
            metavar="DIR",
            help="Store all of the node's files in this directory. This requires neither root nor systemd.",
        ),
        click.option("--name", default="", help="The name of the node. Default: the host name."),
        click.option(
            "--address",
            "addresses",
            multiple=True,
            metavar="HOST[:PORT]",
            help="The address at which other nodes reach this node. Repeat for each network. Default: chosen from "
            "the routing table, with port 7410.",
        ),
        wait_option,
        json_option,
    )
    for option in reversed(options):
        command = option(command)
    return command


@contextlib.contextmanager
def opened_place(folder: str | None) -> Iterator[Place]:
    """Lock the place for a command that creates a node, and install the service if there is no ``folder``."""
    from vsync.cluster.install.system import install_service
    from vsync.cluster.setup.place import Place

    with Place.of(folder).opened() as place:
        if place.is_system:
            install_service()
        yield place


def report_node(place: Place, status: Mapping[str, Any], as_json: bool, **more: object) -> None:
    """Print which node this host is, and how to use it."""
    own = next(row for row in status["nodes"] if row["id"] == status["node"]["id"])
    if as_json:
        node = {key: own[key] for key in ("id", "name", "address", "votes")}
        paths = {"url": place.socket, "config": place.config}
        print_json({"cluster": status["cluster"], "node": node, **paths, **more})
        return
    members = sum(row["member"] for row in status["nodes"])
    others = f"one of {members} members" if members > 1 else "the only member"
    tell(f"Node {own['name']} at {own['address']} is {others} of cluster {status['cluster']}.")
    if own["id"] in status["key_store"]["votes_due"]:
        tell(f"It already grants locks, and gets its vote {when_votes_come(status)}.")
    elif own["id"] in status["key_store"].get("autopilot", {}).get("standbys", ()):
        tell("It grants locks, and stands by without a vote until a voter is absent.")
    elif not own["votes"] and "autopilot" in status["key_store"]:
        tell("It grants locks, and never gets a vote automatically.")
    _report_ports(own["address"].split(", "), status["transport"]["name"])
    if not place.is_system:
        tell(f"For programs and commands: export VSYNC_URL={shlex.quote(str(place.socket))}")
        tell(f"To stop the node: vsync stop{place.option}. To start it again: vsync start{place.option}")


def _report_ports(addresses: list[str], transport: str) -> None:
    for ring, address in {parse_address(address)[1]: address for address in addresses}.items():
        join = parse_address(ports.join_address(address))[1]
        if transport == "udp":
            tell(f"Other nodes must be able to reach its UDP ports {ring} and {ring + 1}, and its TCP port {join}.")
        else:
            tell(f"Other nodes must be able to reach its TCP ports {ring} and {join}.")
        if transport == "zmq":
            tell(f"Locks are faster if they can also reach its UDP port {ring}.")
    tell(f"By default, remote clients use its TCP port {parse_address(ports.client_address(addresses[0]))[1]}.")


def report_invitations(place: Place, invitations: list[dict[str, Any]]) -> None:
    """Print the line for each further host."""
    if invitations:
        hosts = "each line on a different new host" if len(invitations) > 1 else "this line on a new host"
        how = "as root" if place.is_system else "with its own --dir directory"
        tell(f"Run {hosts}, {how}, before {min(row['expires'] for row in invitations)}. Keep invitations secret.")
        for row in invitations:
            say(f"vsync join {row['text']}")


def tell(line: str) -> None:
    """Print a line on standard error."""
    say(line, err=True)
