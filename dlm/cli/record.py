"""``dlm record FILE`` and ``dlm replay FILE``: a node's lock table, recorded live and run again."""

from __future__ import annotations

import os
import queue
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any

import click

import dlm
from dlm.cli.history import COLUMNS as EVENT_COLUMNS
from dlm.cli.history import cells
from dlm.cli.node_requests import connection
from dlm.cli.output import print_recorded_locks, print_table
from dlm.node.inspection.listing import local_row
from dlm.table.copies.recording import Replay, frame, header, read
from dlm.table.messages import key_of
from dlm.table.names.history import Event, plain
from dlm.types.history import LockEvent
from dlm.types.locks import LockInfo
from dlm.types.names import NO_NAMES, name_text
from vsync.errors import NotConnected, RecordingError
from vsync.helpers.files import MAX_RECORDING_MIB, open_private, read_file
from vsync.helpers.habits import url_option
from vsync.helpers.option_types import MAX_COUNT, time_type
from vsync.helpers.text_table import say
from vsync.ipc import socket_channel as ipc
from vsync.ipc.reply import SIGNAL_S

STOP = "stop"  #: in the queue of rows: this program has to stop
MAX_UNWRITTEN = 500_000  #: rows that wait for a slow file or pipe, beyond which the recording ends


@click.command("record")
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@click.option(
    "--seconds", type=time_type(), help="Stop after this time, such as 30s. Default: record until Ctrl-C."
)
@url_option
def record(url: str | None, file: Path, seconds: float | None) -> None:
    """Record this node's lock table and its changes in FILE.

    Recording continues until you press Ctrl-C. Use "dlm replay" to read the file. It is not encrypted, and contains
    the lock names, value blocks and program names of all users.

    Only root and the daemon's user may run this command.
    """
    rows: queue.SimpleQueue[Any] = queue.SimpleQueue()
    with connection(url, "dlm record") as channel:
        channel.on_push("dlm", lambda _, row: rows.put(row) if rows.qsize() < MAX_UNWRITTEN else channel.close())
        channel.on_close(lambda reason: rows.put(None))
        try:
            with open_private(file) as out:
                done = _record(channel, rows, out, seconds)
        except NotConnected as error:  # an OSError, too, but not one of the file
            raise dlm.NotConnected(f"{file}: the recording is incomplete: {error}") from error
        except OSError as error:
            raise dlm.DLMError(f"{file}: {error.strerror or error}") from error
    say(f"{file}: {done}", err=True)


def _record(channel: ipc.SocketChannel, rows: queue.SimpleQueue[Any], out: IO[bytes], seconds: float | None) -> str:
    """Write the whole recording and return how it ended."""
    out.write(header())
    head = channel.call("dlm", "record", {})
    out.write(frame(("head", head)))
    while piece := channel.call("dlm", "record_read", {}):
        out.write(frame(("table", piece)))
    out.flush()
    say(f"recording from position {head['position']}", err=True)
    with _stopped_by_signals(rows):
        ended = _follow(rows, out, None if seconds is None else time.monotonic() + seconds)
    if ended:
        return ended
    end = channel.call("dlm", "record_end", {})
    while not rows.empty():
        row = rows.get()
        if row not in (None, STOP):
            out.write(frame(row))
    out.write(frame(("end", end["position"], end["digest"], "stopped")))
    return f"positions {head['position']} to {end['position']}"


@contextmanager
def _stopped_by_signals(rows: queue.SimpleQueue[Any]) -> Iterator[None]:
    """Put Ctrl-C into the queue: as an exception it could come before a row that was taken is written."""
    numbers = (signal.SIGINT, signal.SIGTERM)
    before = {number: signal.signal(number, lambda *_: rows.put(STOP)) for number in numbers}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _follow(rows: queue.SimpleQueue[Any], out: IO[bytes], limit: float | None) -> str:
    """Write rows until this program has to stop, or until there are no more: then return the reason."""
    while (rest := SIGNAL_S if limit is None else limit - time.monotonic()) > 0:
        try:
            row = rows.get(timeout=min(rest, SIGNAL_S))
        except queue.Empty:
            continue
        if row is None:
            return "the daemon disconnected, or this program was too slow; the recording so far can be replayed"
        if row == STOP:
            break
        out.write(frame(row))
        out.flush()
        if row[0] == "end":
            return f"the node stopped recording at position {row[1]}: {row[3]}"
    return ""


@click.command("replay")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--until", type=click.IntRange(0, MAX_COUNT), metavar="N", help="Stop after position N in the event order."
)
@click.option("--name", help="Print only the events for this lock name.")
@click.option(
    "--space",
    "space_name",
    default="default",
    metavar="SPACE",
    help="The lockspace that --name and --state refer to.",
)
@click.option("--state", is_flag=True, help="Print the final lock table instead of the events.")
def replay(file: Path, until: int | None, name: str | None, space_name: str, state: bool) -> int:
    """Replay a recording made by "dlm record".

    The exit code is 1 if the result differs from the recording or violates a locking rule.
    """
    try:
        rows, torn = read(read_file(file, MAX_RECORDING_MIB), str(file))
        run = Replay(rows, str(file))
    except OSError as error:
        raise dlm.DLMError(f"{file}: cannot be read: {error.strerror}; specify a file from dlm record") from error
    except RecordingError as error:
        raise dlm.DLMError(str(error)) from error
    key = None if name is None else key_of(space_name, os.fsencode(name))
    events: list[Event] = []
    run.run(until, lambda event: events.append(event) if key in (None, event.row[1]) else None)
    if state:
        _print_state(run, space_name)
    else:
        began = run.head["now"]
        found = [LockEvent._from_row({**plain(event), "at_us": began}, event.at) for event in events]
        columns = ("RESOURCE", *("TIME" if title == "AGO" else title for title in EVENT_COLUMNS))
        table = [(name_text(event.name), *cells(event, event.what, NO_NAMES)) for event in found]
        print_table(columns, table, spare=("FENCE", "PROGRAM", "TIME"), wrap=("REMARK",))
    for problem in run.problems:
        say(f"dlm: {file}: {problem}", err=True)
    if torn:
        say(f"dlm: {file}: {torn}", err=True)
    reason = f", ended: {run.ended}" if run.ended else ""
    verdict = "DIFFERENT" if run.problems else "as it was"
    summary = f"node {run.head['node']}, positions {run.began} to {run.table.applied}, {run.marks} marks compared"
    say(f"{file}: {summary}{reason}: {verdict}", err=True)
    return 1 if run.problems else 0


def _print_state(run: Replay, space: str) -> None:
    keys = run.table.keys.page(key_of(space, b""), b"", len(run.table.names))
    found = [LockInfo._from_row(row) for key in keys if (row := local_row(run.table, key))]
    print_recorded_locks(found)
