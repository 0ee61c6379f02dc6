"""``vsync states``: the replicated states that the nodes store."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

import click

from vsync.cli.options import EXIT_NOT_PRIMARY, daemon_options, output_file, print_json
from vsync.client.client import Client, connect
from vsync.helpers.accounts import user_and_group
from vsync.helpers.files import replace_file
from vsync.helpers.text import size_text
from vsync.helpers.text_table import say, show_all
from vsync.types.status.replicas import LOSSES, StateRow

if TYPE_CHECKING:
    from vsync.replicas.admin import Export

WAIT_S = 10.0  #: for each request


class _NoQuorum(click.ClickException):
    exit_code = EXIT_NOT_PRIMARY


@contextlib.contextmanager
def connected(url: str | None) -> Iterator[Client]:
    """Yield a client. A timeout in the block names its obstacle, which is rarely the daemon."""
    with connect(url, "vsync") as client:
        try:
            yield client
        except TimeoutError as error:
            kind = _NoQuorum if str(error).endswith("has no quorum") else click.ClickException
            raise kind(str(error)) from None


@click.group()
def states() -> None:
    """List, export, import, change and delete replicated states."""


@states.command()
@daemon_options
def ls(url: str | None, as_json: bool) -> int:
    """List the states that you may read.

    KIND is dictionary or replica. A state that only the library of 0.7.0 has saved has none. SIZE is all that a
    program loads: the newest checkpoint, and the writes since then, which LOG shows by themselves.
    """
    from vsync.replicas.admin import list_states

    with connected(url) as client:
        rows, doubt = list_states(client, WAIT_S)
    if as_json:
        print_json({"states": rows, "doubt": doubt})
        return 0
    if rows:
        columns = "NAME", "KIND", "OWNER", "MODE", "SIZE", "LOG", "VERSION", "STATE"
        show_all(columns, [_cells(row) for row in rows])
    else:
        say("No replicated states.")
    for why in sorted({row["lost"] for row in rows} - {""}):
        say(f"A state is lost if {LOSSES.get(why, why)}.")
    if doubt:
        say(f"Other states may be missing, because {LOSSES.get(doubt, doubt)}. See vsync recover.")
    return 0


def _cells(row: StateRow) -> tuple[object, ...]:
    word = "lost" if row["lost"] else "ok" if row["exists"] else "being created"
    if row["permissions"] is None:
        return row["name"], "-", "-", "-", "-", "-", "-", word
    owner, sizes = (
        f"{row['owner']}:{row['group']}",
        map(size_text, (row["size"] + row["log_size"], row["log_size"])),
    )
    return row["name"], row["kind"] or "-", owner, f"{row['permissions']:04o}", *sizes, row["version"], word


@states.command()
@click.argument("name")
@click.argument("file", callback=output_file)
@daemon_options
def export(name: str, file: str, url: str | None, as_json: bool) -> int:
    """Write the state NAME, with all confirmed writes, its owner and its permissions, to FILE.

    Programs may continue to write meanwhile. "vsync states import" reads the file, and so does "snapshot=" after
    a downgrade. The command overwrites an earlier export of the same state, but no other file. A state that has
    since been resumed, or deleted and created again, counts as a different one, as does that of another cluster.
    """
    from vsync.cluster.setup.place import writing
    from vsync.replicas.admin import export_state
    from vsync.replicas.importing import read

    target = Path(os.path.realpath(file))
    with writing(target):
        if os.path.exists(file) and not os.path.isfile(file):  # replacing /dev/null would break the host
            raise click.ClickException(f"{file} is not a regular file; choose a different one")
        has_content = target.exists() and target.stat().st_size > 0
        earlier = read(str(target), with_state=False) if has_content else None
    if has_content and (earlier is None or earlier.name != name):
        raise click.ClickException(f"{file} exists, and is no snapshot of {name!r}; choose a different file")
    with connected(url) as client:
        chunks, cluster, generation, lost = export_state(client, name, WAIT_S)
    if lost and earlier:
        raise click.ClickException(f"{file} may have writes that the cluster has lost; choose a different file")
    # A periodic job must not replace the only copy of a state by the empty one that a program has created since.
    if earlier and (earlier.cluster != cluster or not earlier.may_be_of(generation)):
        origin = "a different cluster" if earlier.cluster != cluster else "a different generation of the state"
        raise click.ClickException(
            f"{file} is from {origin}, and may be the only copy of its data; move it away, or choose another file"
        )
    with writing(target):
        replace_file(target, content := b"".join(chunks), 0o600)
    if as_json:
        print_json({"file": target, "bytes": len(content), "lost": lost})
    else:
        say(f"Wrote {file} ({size_text(len(content))}).")
    if lost:
        say(f"It may lack confirmed writes, because {LOSSES.get(lost, lost)}.", err=True)
    return 0


def _permissions(_context: click.Context, _option: click.Parameter, text: str | None) -> int | None:
    if text is not None and (not text or text.strip("01234567") or not 0o600 <= int(text, 8) <= 0o777):
        raise click.BadParameter(f"{text!r} is not an octal number from 600 to 777")
    return None if text is None else int(text, 8)


def _owner(_context: click.Context, _option: click.Parameter, text: str | None) -> tuple[int, int] | None:
    if text is None:
        return None
    user, _, group = text.partition(":")
    return user_and_group(user, group or None)


@states.command("import")
@click.argument("file", type=click.Path(exists=True, dir_okay=False))
@click.option("--name", help="The name of the state. The default is the name in the file.")
@click.option("--owner", metavar="USER[:GROUP]", callback=_owner, help="Its owner. Only for operators.")
@click.option("--mode", metavar="OCTAL", callback=_permissions, help="Its permissions.")
@click.option("--replace", is_flag=True, help="If the state exists, save it to a file and then replace it.")
@daemon_options
def import_(
    file: str, name: str | None, owner: tuple[int, int] | None, mode: int | None, replace: bool, url: str | None,
    as_json: bool,
) -> int:  # fmt: skip
    """Create a state from FILE, which is an export or a snapshot file of an earlier release.

    The state gets the permissions in the export, and if an operator runs the command, also the owner. Otherwise
    it belongs to you, with the permissions 660. The command needs no proof that the file is the newest, so it gives
    up any later writes, and ends a loss of this state.

    With --replace, running programs change to the imported data in one step, and never see an empty state. The
    command first saves the previous state in the current directory, as NAME-OF-FILE.replaced. Writes wait
    meanwhile, and then fail. Only an operator changes the owner and the permissions.
    """
    from vsync.cluster.setup.place import writing
    from vsync.replicas.admin import ImportOptions, import_state

    paths = (Path(f"{Path(file).name}.replaced{number if number > 1 else ''}").absolute() for number in count(1))
    saved: list[Path] = []

    def save_replaced(export: Export) -> None:
        with writing(path := next(each for each in paths if not os.path.lexists(each))):
            replace_file(path, b"".join(export.chunks), 0o600)
        saved.append(path)
        say(f"Saved the previous state in {path}.", err=True)

    with connected(url) as client:
        options = ImportOptions(name, owner, mode, save_replaced if replace else None)
        name, note = import_state(client, file, options, WAIT_S)
    if as_json:
        print_json({"name": name, "replaced": saved[0] if saved else None})
    else:
        say(f"Imported {name!r}.")
    if note:
        say(note, err=True)
    return 0


@states.command("set")
@click.argument("name")
@click.option(
    "--owner", metavar="USER[:GROUP]", callback=_owner, help="The new owner. The default group is its own."
)
@click.option("--mode", metavar="OCTAL", callback=_permissions, help="The new permissions.")
@daemon_options
def set_(name: str, owner: tuple[int, int] | None, mode: int | None, url: str | None, as_json: bool) -> int:
    """Change the owner or the permissions of the state NAME. Only for operators.

    Programs that have it open, and may no longer use it, get an error. A table [group.NAME] in a node's
    configuration still takes precedence.
    """
    from vsync.replicas.admin import ask

    if owner is None and mode is None:
        raise click.UsageError("specify --owner or --mode")
    with connected(url) as client:
        ask(client, "set_access", {"group": name, "owner": owner, "permissions": mode}, WAIT_S)
    print_json({"name": name}) if as_json else say(f"Changed {name!r}.")
    return 0


@states.command()
@click.argument("name")
@daemon_options
def delete(name: str, url: str | None, as_json: bool) -> int:
    """Delete the state NAME, so that the next program creates it again.

    Programs that have it open get an error. A deletion does not end a loss; "vsync recover" does.

    The exit code is 0 also if there was no such state.
    """
    from vsync.replicas.admin import delete_state

    with connected(url) as client:
        existed = delete_state(client, name, timeout=WAIT_S)
    if as_json:
        print_json({"existed": existed})
    else:
        say(f"Deleted {name!r}." if existed else f"There is no state {name!r}.")
    return 0


@states.command()
@click.argument("name")
@daemon_options
def discard(name: str, url: str | None, as_json: bool) -> int:
    """Discard the newest checkpoint of the state NAME, because a faulty "save" has made it.

    No write is lost: all members load the previous checkpoint and apply its log. First stop the faulty program,
    because the next write makes a new checkpoint.
    """
    from vsync.replicas.admin import ask

    with connected(url) as client:
        ask(client, "discard", {"group": name}, WAIT_S)
    print_json({"name": name}) if as_json else say(f"Discarded the newest checkpoint of {name!r}.")
    return 0
