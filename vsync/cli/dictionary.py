"""``vsync dict``: the entries of a replicated dictionary."""

from __future__ import annotations

import contextlib
import json
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, BinaryIO

import click

from vsync.cli.json_values import from_json, to_json
from vsync.cli.options import EXIT_ERROR, url_option
from vsync.cli.states import WAIT_S, connected
from vsync.client.client import Client
from vsync.errors import MessageTooLarge
from vsync.helpers.json_output import SCHEMA
from vsync.helpers.shapes import fits
from vsync.helpers.text import quoted
from vsync.helpers.text_table import say
from vsync.replicas import writes
from vsync.replicas.admin import Follower, fetch_state, list_states
from vsync.replicas.dictionary import ReplicatedDict
from vsync.replicas.driver.steps import MAX_WRITE
from vsync.replicas.entries import Entries
from vsync.replicas.values import MISSING, Key, pack
from vsync.services.states.kinds import DICTIONARY, REPLICA

_Command = Callable[..., Any]
_ROW = dict.fromkeys(("key", "value"), lambda _: True)  # the shape of an entry in ``ls --json``

_json_key = click.option("--json-key", is_flag=True, help='KEY or PREFIX is JSON, such as 7 or {"$bytes": "00ff"}.')
_expect = click.option("--expect", metavar="VALUE", help="Change nothing unless the key has this JSON value.")
_force = click.option("--force", is_flag=True, help="Write even to a state of 0.7.0, which has no kind.")


def _common(command: _Command) -> _Command:
    return url_option(
        click.option("--json", "as_json", is_flag=True, help="Print JSON objects.")(_json_key(command))
    )


class _TakesNumbers(click.Command):
    """A negative number is an argument, and not an unknown option."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, list(args))
        except click.NoSuchOption as error:
            if not re.fullmatch(r"-[0-9]", error.option_name):
                raise
        ctx.ignore_unknown_options = True
        return super().parse_args(ctx, args)


@click.group("dict")
def dictionary() -> None:
    """Read, change and watch the entries of a replicated dictionary.

    Values are JSON, so text needs quotes. Keys are printed as JSON too, which tells the text "7" from the integer
    7. Bytes appear as {"$bytes": "00ff"}, a dict with other keys than text as {"$map": [[KEY, VALUE]]}, and any
    other value that JSON lacks as {"$msgpack": HEX}. The commands also read these forms.

    Each command loads the whole dictionary.
    """


dictionary.command_class = _TakesNumbers


# -- reading


@dictionary.command()
@click.argument("name")
@click.argument("key")
@_common
def get(name: str, key: str, json_key: bool, url: str | None, as_json: bool) -> int:
    """Print the value of KEY in the dictionary NAME. The exit code is 1 if the key is absent."""
    wanted = _key(key, json_key)
    with _opened(url, name) as entries:
        value = entries.get(wanted, MISSING, timeout=WAIT_S)
    if value is MISSING:
        raise click.ClickException(f"{name!r} has no key {_text(wanted)}; vsync dict ls lists the keys")
    _print_object(_row(wanted, value)) if as_json else click.echo(_text(value))
    return 0


@dictionary.command()
@click.argument("name")
@click.argument("prefix", required=False)
@_common
def ls(name: str, prefix: str | None, json_key: bool, url: str | None, as_json: bool) -> int:
    """Print the entries of the dictionary NAME, or those whose keys begin with PREFIX, in the order of the keys."""
    start = _prefix(prefix, json_key)
    with _opened(url, name) as entries:
        found = entries.copy(start, timeout=WAIT_S)
    _print_entries("entries", found, as_json)
    return 0


@dictionary.command()
@click.argument("name")
@click.argument("prefix", required=False)
@_common
def watch(name: str, prefix: str | None, json_key: bool, url: str | None, as_json: bool) -> int:
    """Print the entries of the dictionary NAME, or those with PREFIX, and then their changes, until Ctrl-C.

    With --json, each line is an object with the entries that have changed together. The command waits out restarts
    and outages, and fails if the dictionary is deleted or lost.
    """
    start = _prefix(prefix, json_key)
    with _opened(url, name) as entries:
        for changes in entries.watch(start):
            _print_entries("changes", changes, as_json)
    return 0


def _print_entries(title: str, entries: Mapping[Key, Any], as_json: bool) -> None:
    keys = sorted(entries, key=lambda key: (isinstance(key, bytes), isinstance(key, str), key))
    if as_json:
        _print_object({title: [_row(key, entries[key]) for key in keys]})
    elif keys:
        click.echo("\n".join(f"{_text(key)} {_text(entries[key])}" for key in keys))


def _row(key: Key, value: Any) -> dict[str, Any]:
    return {"key": to_json(key)} | ({"deleted": True} if value is MISSING else {"value": to_json(value)})


def _print_object(content: Mapping[str, Any]) -> None:
    """Not with ``json_text``, which would turn a user's field ``fence`` into a string."""
    click.echo(json.dumps({"v": SCHEMA, **content}))


def _text(value: Any) -> str:
    """Letters stay readable, unless the terminal or its encoding would make something else of them."""
    if value is MISSING:
        return "deleted"
    text = json.dumps(plain := to_json(value), ensure_ascii=False)
    return text if text.isprintable() and sys.stdout.encoding.lower() == "utf-8" else json.dumps(plain)


# -- writing


@dictionary.command("set")
@click.argument("name")
@click.argument("key", required=False)
@click.argument("value", required=False)
@click.option("--file", type=click.File("rb"), help="Set all keys of the JSON object in this file, or - for stdin.")
@_expect
@click.option("--if-absent", is_flag=True, help="Change nothing if the key exists.")
@click.option("--create", is_flag=True, help="Create the dictionary if it does not exist. It then belongs to you.")
@_force
@_common
def set_(
    name: str, key: str | None, value: str | None, file: BinaryIO | None, expect: str | None, if_absent: bool,
    create: bool, force: bool, json_key: bool, url: str | None, as_json: bool,
) -> int:  # fmt: skip
    """Set KEY in the dictionary NAME to VALUE, which is JSON.

    With --file, all keys are set atomically, and other keys stay. The file may also be the output of "ls --json".
    The exit code is 1 if a condition fails.
    """
    if create and expect is not None:
        raise click.UsageError("a new dictionary has no value to expect; omit --create, or use --if-absent")
    has_condition = expect is not None or if_absent
    if file is not None and key is None and not has_condition:
        new = _object_in(file)
    elif file is None and key is not None and value is not None and not (if_absent and expect is not None):
        new = {_key(key, json_key): _value(value, "VALUE")}
    else:
        raise click.UsageError("give KEY and VALUE, with at most one of --expect and --if-absent, or only --file")
    expected = MISSING if expect is None else _value(expect, "--expect")
    with _storing("--file" if file else "VALUE"):
        writes.changes(new, MAX_WRITE)
    with _opened(url, name, will_write=True, create=create, force=force) as entries:
        if has_condition:
            return _compare_and_set(entries, *new.popitem(), expected, as_json)
        entries.update(new, timeout=WAIT_S)
    return _done(True, as_json)


@dictionary.command()
@click.argument("name")
@click.argument("key")
@click.option("--prefix", "is_prefix", is_flag=True, help="Atomically delete all keys that begin with KEY.")
@_expect
@_force
@_common
def delete(
    name: str, key: str, is_prefix: bool, expect: str | None, force: bool, json_key: bool, url: str | None,
    as_json: bool,
) -> int:  # fmt: skip
    """Delete KEY from the dictionary NAME.

    The exit code is 0 also if the key was absent, and 1 if a condition fails. To delete the dictionary itself, use
    "vsync states delete".
    """
    if is_prefix and expect is not None:
        raise click.UsageError("--expect is for a single key, and not for --prefix")
    wanted: Any = _prefix(key, json_key) if is_prefix else _key(key, json_key)
    if is_prefix and not wanted:  # an unset variable of a script must not delete everything
        raise click.BadParameter("the prefix is empty, so it would match all keys", param_hint="KEY")
    expected = MISSING if expect is None else _value(expect, "--expect")
    with _opened(url, name, will_write=True, force=force) as entries:
        if expect is not None:
            return _compare_and_set(entries, wanted, MISSING, expected, as_json)
        if is_prefix:
            entries.clear(wanted, timeout=WAIT_S)
        elif not entries.delete(wanted, timeout=WAIT_S):
            say(f"{name!r} had no key {_text(wanted)}.", err=True)
            return _done(False, as_json)
    return _done(True, as_json)


def _compare_and_set(entries: ReplicatedDict, key: Key, value: Any, expected: Any, as_json: bool) -> int:
    if entries.compare_and_set(key, expected, value, timeout=WAIT_S):
        return _done(True, as_json)
    why = "exists" if expected is MISSING else "does not have the expected value"
    say(f"vsync: nothing was changed, because the key {_text(key)} {why}", err=True)
    _done(False, as_json)
    return EXIT_ERROR


def _done(is_applied: bool, as_json: bool) -> int:
    if as_json:
        _print_object({"applied": is_applied})
    return 0


# -- input. All of it is checked before the dictionary is opened


def _value(text: str, hint: str) -> Any:
    try:
        value = from_json(text)
    except ValueError as error:
        remedy = """Text needs quotes, which the shell must not remove: '"text"'"""
        raise click.BadParameter(f"{quoted(text)} is not JSON: {error}. {remedy}", param_hint=hint) from None
    with _storing(hint):
        pack(value)
    return value


def _key(text: str, is_json: bool) -> Key:
    key: Key = _value(text, "KEY") if is_json else text
    _check_keys([key], "KEY")
    return key


def _check_keys(keys: Iterable[Key], hint: str) -> None:
    with _storing(hint):
        for key in keys:
            if isinstance(key, bool):  # Python would take it for 0 or 1
                raise TypeError("a key must be text, bytes or an integer, not true or false")
            writes.change(key, None)


def _prefix(text: str | None, is_json: bool) -> str | bytes | None:
    if isinstance(prefix := None if text is None else _key(text, is_json), int):
        raise click.BadParameter("only text and bytes can be a prefix", param_hint="PREFIX")
    return prefix


def _object_in(file: BinaryIO) -> dict[Key, Any]:
    try:
        content = from_json(file.read())
    except (ValueError, OSError) as error:
        raise click.BadParameter(f"{file.name} cannot be read as JSON: {error}", param_hint="--file") from None
    if not isinstance(content, dict):
        raise click.BadParameter(f'{file.name} must have an object, such as {{"key": 1}}', param_hint="--file")
    is_listing = content.keys() == {"v", "entries"} and fits(content["entries"], [_ROW])
    pairs = [(row["key"], row["value"]) for row in content["entries"]] if is_listing else list(content.items())
    _check_keys([key for key, _ in pairs], "--file")
    return dict(pairs)


@contextlib.contextmanager
def _storing(hint: str) -> Iterator[None]:
    try:
        yield
    except (TypeError, MessageTooLarge) as error:
        raise click.BadParameter(str(error), param_hint=hint) from None


# -- opening


@contextlib.contextmanager
def _opened(
    url: str | None, name: str, *, will_write: bool = False, create: bool = False, force: bool = False
) -> Iterator[ReplicatedDict]:
    """A program that opens a name creates its state, so this first looks whether there is one."""
    with connected(url) as client:
        rows, doubt = list_states(client, WAIT_S)
        row = next((each for each in rows if each["name"] == name and (each["exists"] or each["lost"])), None)
        if row is None and not create:
            remedy = "vsync states ls lists them" + ", and vsync dict set --create creates one" * will_write
            remedy = "states may have been lost, so see vsync recover" if doubt else remedy
            raise click.ClickException(f"there is no dictionary {name!r} that you may read; {remedy}")
        if row is not None and row["kind"] == REPLICA:
            raise click.ClickException(f"the state {name!r} is a program's own Replica, and not a dictionary")
        if row is not None and row["exists"] and row["kind"] != DICTIONARY:
            _check_readable(client, name)
            if will_write and not force:
                raise click.ClickException(
                    f"the state {name!r} is from release 0.7.0, which did not record whether it is a dictionary. "
                    "If it is one, add --force. A program's own Replica would be damaged"
                )
        with ReplicatedDict(client, name) as entries:
            yield entries


def _check_readable(client: Client, name: str) -> None:
    """Not as a member: if a write of a ``Replica`` raised there, the verdict could stop the real members."""
    follower, entries = Follower(client, name, WAIT_S), Entries()
    state = fetch_state(follower, name)
    follower.group.leave()
    try:
        entries.load(b"".join(state.pieces))
        for write in chain.from_iterable(state.queued):
            entries.apply(write)
        entries.copy()
    except Exception:  # noqa: BLE001 - whatever another program's bytes do to the decoder
        raise click.ClickException(f"the state {name!r} does not have the contents of a dictionary") from None
