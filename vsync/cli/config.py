"""``vsync config``: the settings that all nodes have alike, and how to change them while the cluster runs."""

from __future__ import annotations

import contextlib
import re
from argparse import ArgumentTypeError
from collections.abc import Mapping
from typing import Any, cast

import click

from vsync.cli.options import EXIT_ERROR, daemon_options, print_json, timers_option
from vsync.client.client import connect
from vsync.errors import VsyncError
from vsync.helpers.option_types import MAX_COUNT, duration
from vsync.helpers.text import setting
from vsync.helpers.text_table import say, show
from vsync.monitoring.health.configuration import short_wait
from vsync.types.limits import STATES_PREFIX
from vsync.types.presets import Preset
from vsync.types.settings import Settings
from vsync.types.status.node import Status


@click.group()
def config() -> None:
    """Show and change the cluster-wide settings: [timing], [quorum], [locks] and [states].

    The cluster agrees on these settings once all nodes have joined. From then on, the agreed settings take
    precedence over each node's configuration file. A limit under [states] comes from each node's file until you
    set it with this command.
    """


@config.command("show")
@daemon_options
def show_(url: str | None, as_json: bool) -> int:
    """List the settings in effect, the transport and the number of links."""
    with connect(url, "vsync") as client:
        answer = client.settings()
        transport = client.status()["transport"]["name"]
        links = len(client.nodes()["nodes"][0]["addresses"])
    _show({**answer, "transport": transport, "links": links}, as_json)
    if not as_json:
        click.echo()
        say(f"Transport   {transport}")
        say(f"Links       {links}")
        say("Lockspaces  dlm space ls shows their options, also those of 'default'")
    return 0


@config.command()
@daemon_options
def diff(url: str | None, as_json: bool) -> int:
    """Show where the members' configuration files differ from the settings in effect.

    The exit code is 1 if there are differences. The table [states] is not compared.
    """
    with connect(url, "vsync") as client:
        answer = client.settings()
    if as_json:
        print_json({"agreed": answer["agreed"], "differ": answer["differ"]})
    elif answer["differ"]:
        rows = [(r["name"], r["key"], setting(r["file"]), setting(r["in_force"])) for r in answer["differ"]]
        show(("NODE", "KEY", "FILE", "IN FORCE"), rows)
    else:
        say("The configuration files of all members match the settings in effect" if answer["agreed"] else _NOT_YET)
    return EXIT_ERROR if answer["differ"] else 0


@config.command("set")
@daemon_options
@timers_option
@click.argument("settings", nargs=-1, metavar="[KEY=VALUE…]")
def set_(url: str | None, as_json: bool, timers: Preset | None, settings: tuple[str, ...]) -> int:
    """Change settings on all nodes.

    Example: vsync config set timing.lease_ms=3000

    The new settings are in effect when the command returns. Update the configuration files to match. A setting
    whose name ends in _ms also accepts a time with a unit, such as 3s. KEY=VALUE takes precedence over --timers.
    Change the limits of replicated states, such as states.state_mb, separately from other settings.
    """
    if not settings and timers is None:
        raise click.UsageError("specify KEY=VALUE, as in timing.lease_ms=3000, or --timers")
    values = dict(map(_pair, settings))
    with connect(url, "vsync") as client:
        if timers is not None:
            answer = client.settings()
            values = timers.changes(answer["settings"]) | values
        try:
            answer = client.change_settings(values) if values else answer
        except TimeoutError:
            click.echo(
                "vsync: timed out, but the change may still take effect; check with vsync config show", err=True
            )
            return EXIT_ERROR
        with contextlib.suppress(VsyncError, TimeoutError):  # the change has succeeded
            for found in short_wait(cast(Status, client.status())):
                say(f"vsync: warning: {found.cause}; {found.details['hint']}", err=True)
    _show(answer, as_json)
    return 0


_NOT_YET = "The nodes have not agreed on settings yet: each uses its own file until all are members simultaneously"


def _pair(text: str) -> tuple[str, Any]:
    """Return key and value of ``key=value``. The setting decides the type of the value."""
    key, equals, value = (part.strip() for part in text.partition("="))
    if not equals or not key or not value:
        raise click.UsageError(f"{text!r} is not KEY=VALUE, as in timing.lease_ms=3000")
    if key.endswith("_ms") and re.fullmatch(r"[1-9]\d{0,2}\.\d{3}", value):  # in many countries, thousands
        meanings = f"{value.replace('.', '')} or {value}ms"
        raise click.UsageError(f"{text!r} is ambiguous; write {meanings}")
    if key.startswith(STATES_PREFIX) and re.fullmatch(r"-?[0-9]{1,18}", value):
        return key, int(value)
    with contextlib.suppress(ArgumentTypeError, click.BadParameter):  # given text, the node says what it wants
        if key.endswith("_ms"):
            ms = round(duration(-MAX_COUNT, high=MAX_COUNT, unit="ms")(value), 6)
            return key, int(ms) if ms.is_integer() else ms
        if isinstance(Settings().by_key().get(key), bool):
            return key, click.BOOL(value)
    return key, value.strip("\"'")  # a word may have quotes, as in the file


def _show(answer: Mapping[str, Any], as_json: bool) -> None:
    if as_json:
        print_json(answer)
        return
    show(("KEY", "VALUE"), [(key, setting(value)) for key, value in answer["settings"].items()])
    if not answer["agreed"]:
        say(f"vsync: {_NOT_YET}", err=True)
    for row in answer["differ"]:
        said = f"{row['key']} = {setting(row['file'])}, but the cluster uses {setting(row['in_force'])}"
        say(f"vsync: {row['name']}'s file says {said}", err=True)
