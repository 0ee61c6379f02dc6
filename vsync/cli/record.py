"""``vsync record``: write a node's flight recording, and run it again."""

from __future__ import annotations

import shutil
from pathlib import Path

import click

from vsync.cli.options import daemon_options, print_json
from vsync.client.client import connect
from vsync.errors import VsyncError
from vsync.helpers.files import open_private
from vsync.helpers.option_types import MAX_COUNT
from vsync.helpers.text_table import say


@click.group()
def record() -> None:
    """Access the flight recorder, which holds the recent inputs of the node's protocol engine."""


@record.command()
@daemon_options
@click.argument("file", required=False, type=click.Path(dir_okay=False, path_type=Path))
def dump(url: str | None, as_json: bool, file: Path | None) -> int:
    """Make the daemon write its flight recording to its state directory.

    If FILE is given, the recording is also copied there. It contains the cluster's messages unencrypted.

    To replay it, run "vsync record replay FILE".
    """
    with connect(url, "vsync") as client:
        written = client.record()
    if file is not None:
        try:
            with open(written["path"], "rb") as source:
                if not (file.exists() and file.samefile(written["path"])):  # opening it would empty the original
                    with open_private(file) as copy:
                        shutil.copyfileobj(source, copy)
        except OSError as e:
            raise VsyncError(f"the recording is in {written['path']}, but was not copied: {e}") from e
        written["path"] = str(file)
    if as_json:
        print_json(written)
    else:
        say(f"{written['path']}  {written['bytes']} bytes")
    return 0


@record.command()
@click.argument("files", nargs=-1, required=True, metavar="FILE...", type=click.Path())
@click.option(
    "-n",
    "--lines",
    type=click.IntRange(1, MAX_COUNT),
    default=60,
    show_default=True,
    help="Print this many lines from the end of the timeline.",
)
def replay(files: tuple[str, ...], lines: int) -> int:
    """Replay flight recordings of one or more nodes, and print a timeline.

    The exit code is 1 if the result differs from a recording or violates a rule of the protocol. A recording may
    need the release that wrote it.
    """
    from vsync.testing.replay import replay_files

    return replay_files(files, lines)
