"""What a flight recording says about the protocol, without its messages.

The recording is run again on this host. Views and events are kept. Messages are only counted: even a checksum would
give away a short one.
"""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime
from itertools import groupby
from pathlib import Path

from vsync.core.flight_recorder import NOTE, Recording
from vsync.errors import RecordingError
from vsync.files import read_file
from vsync.report.redaction import to_json
from vsync.testing.tools.replay import Divergence, check_rules, rerun
from vsync.testing.trace import Delivered, Event, Noted

__all__ = ["timeline"]

MAX_MIB = 256  #: a larger one would take too much of the host


def timeline(path: Path) -> str:
    """Return the text. Raises ``OSError``, ``RecordingError``."""
    recording = Recording.read(read_file(path, MAX_MIB), str(path))
    lines = [f"{path}: written by {recording.writer}"]
    try:
        run = rerun(recording, str(path))
    except Divergence:  # its text quotes frames
        return f"{lines[0]}\nDIVERGED: the replay differs from what the node did\n{_notes(recording)}"
    except RecordingError:
        return f"{lines[0]}\nthis release cannot replay it\n{_notes(recording)}"
    lines.append(f"node {run.name} ({run.me.node}), {run.inputs} inputs")
    lines += [f"BROKEN {violation}" for violation in check_rules([run])]
    for delivered, group in groupby(run.events, lambda event: isinstance(event, Delivered)):
        events = list(group)
        if delivered:
            counts = Counter(event.origin.node for event in events if isinstance(event, Delivered))
            lines.append(
                f"{_time(events[-1].time + run.offset)} messages by sender: {dict(sorted(counts.items()))}"
            )
        else:
            lines += [f"{_time(event.time + run.offset)} {_text(event)}" for event in events]
    if run.failure:
        lines.append(f"the engine raised {run.failure.partition(':')[0]}")
    return "\n".join(lines) + "\n"


def _notes(recording: Recording) -> str:
    """Return the events that stand in the file itself: views, and those of services."""
    offset = recording.head.get("wall_us", 0) - recording.head.get("boot_us", 0)
    notes = (record[1:] for record in recording.records if record[0] == NOTE)
    return "".join(f"{_time(now + offset)} {name} {to_json(fields, None)}" for now, name, fields in notes)


def _time(wall_us: int) -> str:
    return f"{datetime.fromtimestamp(wall_us / 1e6, UTC):%Y-%m-%dT%H:%M:%S.%fZ}"


def _text(event: Event) -> str:
    return f"{event.name} {to_json(event.fields, None).strip()}" if isinstance(event, Noted) else event.text()
