"""``dlm space ls|create|set|release``: the lockspaces of the cluster."""

from __future__ import annotations

import contextlib
import grp
import pwd
from collections.abc import Callable, Sequence
from typing import Any

import click

import dlm
from dlm.cli.output import json_option, print_json, print_table
from dlm.protocol.arguments import MAX_VALUE_LIMIT, PERMISSIONS, VALUE_LIMIT
from dlm.table.lockspace_options import ANSWERS, MAX_DELAY_MS
from vsync.helpers.habits import url_option
from vsync.helpers.option_types import MAX_COUNT, time_type

COLUMNS = ("SPACE", "OWNER", "GROUP", "PERMISSIONS", "VALUE", "NAMES", "STATE", "OPTIONS")


def _options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of a lockspace to a command; those that are not given are ``None``."""
    fencing = "Whether a failed node's locks stay blocked until the node has been fenced (STONITH)."
    recovery = "Whether a failed node's locks stay blocked until recovery is reported with dlm recovered."
    delay = "How long to wait before granting a failed node's locks again, such as 5s."
    for option in (
        click.option("--recovery/--no-recovery", default=None, help=recovery),
        click.option("--fencing/--no-fencing", default=None, help=fencing),
        click.option("--lock-delay", type=time_type(high=MAX_DELAY_MS // 1000), help=delay),
        click.option(
            "--answer",
            type=click.Choice(ANSWERS),
            help="When a program gets its lock: as soon as its own node has decided (delivery), or when all "
            "members have received the request (stable).",
        ),
    ):
        command = option(command)
    return command


@click.group("space")
def space() -> None:
    """Manage lockspaces.

    A lockspace is a separate namespace for locks. Like a file, it has an owner and permissions.
    """


@space.command("ls")
@json_option
@url_option
def ls(url: str | None, as_json: bool) -> None:
    """List the lockspaces.

    The VALUE column shows the maximum size of a value block, and NAMES shows how many lock names are in use.
    """
    with contextlib.closing(dlm.connect(url)) as locks:
        found = locks.spaces()
    if as_json:
        print_json(spaces=[one.to_json() for one in found])
    else:
        print_table(COLUMNS, [_cells(one) for one in found], spare=("VALUE",), wrap=("OPTIONS",))


@space.command("create")
@click.argument("name")
@click.option(
    "--mode",
    "permissions",
    default=f"{PERMISSIONS:o}",
    show_default=True,
    help="The permissions of the lockspace, in octal.",
)
@click.option(
    "--value-limit",
    type=click.IntRange(1, MAX_VALUE_LIMIT),
    default=VALUE_LIMIT,
    show_default=True,
    metavar="BYTES",
    help="The maximum size of a value block.",
)
@click.option("--exist-ok", is_flag=True, help="If the lockspace already exists, succeed without changing it.")
@_options
@json_option
@url_option
def create(
    url: str | None, name: str, permissions: str, value_limit: int, exist_ok: bool, as_json: bool, **options: Any
) -> None:
    """Create lockspace NAME, owned by the calling user.

    Opening a lockspace requires both read and write permission. Options that you omit are taken from the daemon's
    configuration.
    """
    with contextlib.closing(dlm.connect(url)) as locks:
        made = locks.create_space(
            name, permissions=_octal(permissions), value_limit=value_limit, exclusive=not exist_ok, **options
        )
    if as_json:
        print_json(space=made.to_json())


@space.command("set")
@click.argument("name")
@_options
@json_option
@url_option
def set_options(url: str | None, name: str, as_json: bool, **options: Any) -> None:
    """Change the options of lockspace NAME.

    Options that you omit are unchanged. You can also change the lockspace "default".
    """
    if all(value is None for value in options.values()):
        raise click.UsageError("nothing to change: specify --answer, --lock-delay, --fencing or --recovery")
    with contextlib.closing(dlm.connect(url)) as locks:
        found = locks.set_space(name, **options)
    if as_json:
        print_json(space=found.to_json())


@space.command("release")
@click.argument("name")
@click.option(
    "--force",
    "-f",
    count=True,
    help="Release the lockspace even if other nodes hold locks in it. -ff also ignores locks on this node. "
    "The holders lose their locks, and job records, counters and tooz groups are deleted.",
)
@url_option
def release(url: str | None, name: str, force: int) -> None:
    """Release (remove) lockspace NAME.

    Only its owner and root may release a lockspace. Without --force, it must contain no locks, job records,
    counters or tooz groups.
    """
    with contextlib.closing(dlm.connect(url)) as locks:
        locks.release_space(name, min(force, 2))


def _octal(text: str) -> int:
    with contextlib.suppress(ValueError):
        if abs(mode := int(text, 8)) <= MAX_COUNT:  # the node judges what a request can carry
            return mode
    raise click.BadParameter(f"{text!r} is not an octal number from 0 to 777", param_hint="--mode")


def _cells(one: dlm.SpaceInfo) -> tuple[object, ...]:
    owners = _name(pwd.getpwuid, one.uid), _name(grp.getgrgid, one.gid)
    numbers = f"{one.permissions:04o}", one.value_limit, str(one.names)
    return one.name, *owners, *numbers, "closing" if one.closing else "open", _words(one)


def _words(one: dlm.SpaceInfo) -> str:
    words = [one.answer] if one.answer != ANSWERS[0] else []
    words += [word for word in ("fencing", "recovery") if getattr(one, word)]
    if one.lock_delay_ms:
        words.append(f"lock_delay={one.lock_delay_ms / 1000:g}s")
    return ",".join(words) or "-"


def _name(entry_of: Callable[[int], Sequence[Any]], number: int) -> str:
    """Return the name of a user or group, or the number if it has none."""
    try:
        return str(entry_of(number)[0])
    except KeyError:
        return str(number)
