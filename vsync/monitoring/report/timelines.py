"""What a flight recording says about the protocol, without its messages.

The recording is run again on this host. Views and events are kept. Messages are only counted: even a checksum would
give away a short one.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime
from itertools import groupby, pairwise
from pathlib import Path
from typing import Any

from vsync.core.flight_recorder import CHECKPOINT, NOTE, Recording
from vsync.errors import RecordingError
from vsync.helpers.files import read_file
from vsync.monitoring.report.redaction import to_json
from vsync.testing.observations import Delivered, Event, Noted
from vsync.testing.replay import Divergence, check_rules, rerun

MAX_MIB = 256  #: a larger one would take too much of the host


def timeline(path: Path) -> str:
    """Return the text. Raises ``OSError``, ``RecordingError``.

    Unless a failure has caused the recording, older segments without a view or a service's event are not run again.
    """
    recording = Recording.read(read_file(path, MAX_MIB), str(path))
    text = f"{path}: written by {recording.writer}\n"
    every = _segments(recording)
    for wanted, segments in groupby(every, lambda each: of_failure(path) or each is every[-1] or _has_notes(each)):
        records = [record for segment in segments for record in segment]
        if wanted:
            text += _replayed(replace(recording, records=records), path)
        else:
            text += f"{len(records)} records without a view change are left out\n"
    return text


def of_failure(path: Path) -> bool:
    """True if the daemon has written this recording by itself."""
    return not path.stem.endswith(("-asked", "-sigusr2"))


def _segments(recording: Recording) -> list[list[tuple[Any, ...]]]:
    records = recording.records
    starts = [at for at, record in enumerate(records) if record[0] == CHECKPOINT]
    return [list(records[start:end]) for start, end in pairwise([*starts, len(records)])]


def _has_notes(segment: list[tuple[Any, ...]]) -> bool:
    return any(record[0] == NOTE for record in segment)


def _replayed(recording: Recording, path: Path) -> str:
    try:
        run = rerun(recording, str(path))
    except Divergence:  # its text quotes frames
        return f"DIVERGED: the replay differs from what the node did\n{_notes(recording)}"
    except RecordingError:
        return f"this release cannot replay it\n{_notes(recording)}"
    lines = [f"node {run.name} ({run.me.node}), {run.inputs} inputs"]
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
