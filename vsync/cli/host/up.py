"""``vsync up`` and ``vsync autopilot``: a cluster that forms, grows and heals without an operator."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import Any

import click

from vsync.cli.host.common import listen_option, node_options, opened_place, report_node, tell
from vsync.cli.options import EXIT_NOT_PRIMARY, daemon_options, manage, print_json, timers_option
from vsync.client.client import connect
from vsync.cluster.keystore.autopilot import MOST_EXPECTED, REMOVE_AFTER_MS, VOTERS
from vsync.cluster.keystore.join_secret import TAKEN_LITERALLY, VARIABLE, read_secret
from vsync.errors import RequestFailed
from vsync.helpers.option_types import time_type
from vsync.helpers.text_table import say
from vsync.ipc.portability import require_linux

_SECRET_FILE = "--secret-file"


def _checked_voters(ctx: click.Context, param: click.Parameter, voters: int | None) -> int | None:
    if voters and voters not in VOTERS:
        raise click.BadParameter(f"fewer than {VOTERS.start} voters would survive no failure")
    return voters


def _cluster_options(command: Callable[..., Any]) -> Callable[..., Any]:
    options = (
        click.option(
            "--expect",
            type=click.IntRange(1, MOST_EXPECTED),
            metavar="N",
            help="The fewest hosts that may found the cluster, and the fewest voters that automatic changes leave.",
        ),
        click.option(
            "--voters",
            type=click.IntRange(0, MOST_EXPECTED),
            callback=_checked_voters,
            metavar="N",
            help="How many nodes vote, at least 3. Further members stand by. With 0, the default, all nodes vote.",
        ),
        click.option(
            "--remove-after",
            type=time_type(REMOVE_AFTER_MS.start // 1000, REMOVE_AFTER_MS[-1] // 1000),
            help="Remove a node that has been absent for this time.",
        ),
        click.option(_SECRET_FILE, metavar="FILE", help="The file that contains the join secret."),
    )
    for option in reversed(options):
        command = option(command)
    return command


class _WithVariables(click.Command):
    """Takes the default of an option from the environment, where a value may have a line end."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        from vsync.cluster.keystore.wishes import split_seeds

        defaults: dict[str, Any] = {}
        for option in self.params:
            variable = "VSYNC_" + option.opts[-1].removeprefix("--").replace("-", "_").upper()
            if option.name and option.expose_value and (text := os.environ.get(variable, "").strip()):
                if text[0] in "'\"":  # a path would be valid with them, but lead to a different directory
                    raise click.UsageError(f"{variable} is {text}, with literal quotes; remove them", ctx)
                defaults[option.name] = split_seeds([text]) if option.multiple else text
        ctx.default_map = defaults
        return super().parse_args(ctx, args)


@click.command(cls=_WithVariables)
@click.option(
    "--seeds",
    multiple=True,
    required=True,
    metavar="HOST[:PORT]",
    help="The addresses of the hosts, or a DNS name that has them all. Repeat it, or separate them with commas.",
)
@_cluster_options
@click.option(
    "--no-vote", is_flag=True, help="Never give this host a vote. Three other hosts must be able to vote."
)
@click.option("--leave-on-stop", is_flag=True, help="Leave the cluster when the daemon stops, if N voters remain.")
@click.option("--foreground", is_flag=True, help="Become the daemon, as in a container. This requires --dir.")
@node_options
@listen_option
@click.option("--cluster", default="", metavar="NAME", help="The name of the cluster. Default: vsync.")
@click.option("--transport", type=click.Choice(["zmq", "udp"]), help="The transport between nodes. Default: zmq.")
@timers_option
def up(folder: str | None, foreground: bool, wait: float, as_json: bool, **options: Any) -> int:
    """Start this host's node, and found or join its cluster if necessary.

    The command is safe to run on every host at every boot. A host that is a node starts. Any other host joins the
    cluster of its seeds. With --expect, the seeds found a cluster if none of them has ever had one.

    All hosts need the same join secret, from --secret-file or $VSYNC_SECRET. Create it with "openssl rand -hex 32".

    Each option can be a variable, such as $VSYNC_SEEDS or $VSYNC_REMOVE_AFTER.

    If the node is not ready after --wait, the exit code is 3, and the daemon keeps trying. With --wait 0, the
    command returns at once with exit code 0.
    """
    require_linux("a node")
    if foreground and (folder is None or as_json):
        raise click.UsageError("--foreground requires --dir, and cannot be combined with --json")
    from vsync.cluster.keystore.wishes import Wishes, split_seeds
    from vsync.cluster.seeds.lookup import with_ports
    from vsync.cluster.setup import readiness
    from vsync.cluster.setup.service import Daemon, NotReady
    from vsync.cluster.setup.up import Network, become_daemon, prepare
    from vsync.config.addresses import checked_name

    seeds, addresses = with_ports(split_seeds(options["seeds"]), options["addresses"])
    secret = read_secret(options["secret_file"], _SECRET_FILE)
    if secret.slip:
        tell(f"Warning: {secret.slip}. No cluster is founded with this text.")
    wishes = Wishes(
        seeds,
        secret.key,
        options["expect"] or 0,
        round(1000 * (options["remove_after"] or 0)),
        options["leave_on_stop"],
        options["name"] and checked_name(options["name"], "--name"),
        addresses,
        options["voters"] or 0,
        secret.literal,
        options["no_vote"],
    )
    network = Network(options["cluster"], options["transport"] or "", options["listen"], options["timers"])
    with opened_place(folder) as place:
        changed, daemon = prepare(place, wishes, network, foreground, tell), Daemon(place)
        if foreground:
            become_daemon(place)
        changed |= not daemon.is_running() or (place.is_system and not daemon.is_enabled())
        daemon.start()
        daemon.wait_for_process()
    try:
        status = daemon.wait(readiness.for_work, wait, futile=secret.slip and "join secret is not one")
    except NotReady as e:
        if as_json:
            print_json(
                {"changed": changed, "ready": False, "why": e.why, "url": place.socket, "config": place.config}
            )
        else:
            tell(f"The daemon is running and keeps trying, but the node is not ready: {e.why}")
        return EXIT_NOT_PRIMARY if wait else 0
    if wishes.no_vote:  # the host may have been a node already, and its daemon would only log a refusal
        with connect(place.socket, "vsync") as client:
            try:
                changed |= manage(client, "withhold_vote", node=None)["changed"]
            except RequestFailed as e:
                kept = "the daemon keeps trying until you repeat vsync up without --no-vote"
                raise RequestFailed(e.code, f"{e}; {kept}") from None
            status = client.status()
    report_node(place, status, as_json, changed=changed, ready=True)
    return 0


@click.group()
def autopilot() -> None:
    """Show or change how the cluster admits and removes nodes by itself.

    A cluster that was founded by "vsync up" has autopilot enabled. For any other managed cluster, enable it with
    "vsync autopilot set".
    """


@autopilot.command()
@daemon_options
def show(url: str | None, as_json: bool) -> int:
    """Show the settings, and the fingerprint of the join secret."""
    return _ask(url, as_json, "autopilot")


@autopilot.command("set")
@daemon_options
@_cluster_options
@click.option("--never-remove", is_flag=True, help="Do not remove absent nodes. This is the initial setting.")
@click.option("--secret-variable", is_flag=True, help=f"Take the join secret from ${VARIABLE}.")
def set_(
    url: str | None,
    as_json: bool,
    expect: int | None,
    voters: int | None,
    remove_after: float | None,
    secret_file: str | None,
    secret_variable: bool,
    never_remove: bool,
) -> int:
    """Change the settings that are specified. A new join secret revokes the previous one.

    To enable autopilot, specify --expect and a join secret.
    """
    has_secret = secret_file is not None or secret_variable
    if never_remove and remove_after is not None:
        raise click.UsageError("--never-remove cannot be combined with --remove-after")
    remove_after = 0 if never_remove else remove_after
    if not has_secret and expect is None and voters is None and remove_after is None:
        raise click.UsageError("specify at least one setting to change; --help lists them")
    secret = _secret_to_set(url, secret_file) if has_secret else None
    remove_after_ms = None if remove_after is None else round(1000 * remove_after)
    news = {"secret": secret, "expect": expect, "remove_after_ms": remove_after_ms, "voters": voters}
    return _ask(url, as_json, "set_autopilot", revoke=False, **news)


@autopilot.command()
@daemon_options
def revoke(url: str | None, as_json: bool) -> int:
    """Revoke the join secret, so that no host can join with it any more.

    The present nodes stay in the cluster, but one that gets a new address then needs "vsync move", and one that
    is removed automatically stays out. To evict a node, also remove it and run "vsync keys rotate".
    """
    return _ask(url, as_json, "set_autopilot", secret=None, revoke=True, expect=None, remove_after_ms=None)


def _secret_to_set(url: str | None, file: str | None) -> bytes:
    given = read_secret(file, _SECRET_FILE)
    if given.literal is None:
        return given.key._secret
    with connect(url, "vsync") as client:
        present = manage(client, "autopilot")
    key = given.key_for(present)
    if given.literal.fingerprint == present["secret"]:
        tell(f"Warning: {TAKEN_LITERALLY}.")
    return key._secret


def _ask(url: str | None, as_json: bool, verb: str, **args: Any) -> int:
    with connect(url, "vsync") as client:
        answer = manage(client, verb, **args)
    if as_json:
        print_json(answer)
    else:
        for line in _lines(answer):
            say(line)
    return 0


def _lines(answer: Mapping[str, Any]) -> list[str]:
    if not answer["enabled"]:
        return ["Autopilot is not enabled."]
    secret, seconds = answer["secret"], answer["remove_after_ms"] / 1000
    voters = answer.get("voters", 0)
    least = min(answer["expect"], voters or answer["expect"])
    return [
        f"Hosts join with the secret {secret}."
        if secret
        else "The join secret is revoked, so no host joins by itself, not even a node that has a new address.",
        f"Absent nodes are removed after {seconds:.10g} s." if seconds else "Absent nodes are not removed.",
        f"{voters} nodes vote, and further members stand by." if voters else "Every node that joins gets a vote.",
        f"Automatic changes leave at least {least} {'voters' if least > 1 else 'voter'}.",
    ]
