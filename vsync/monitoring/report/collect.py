"""Collects the parts of a report and packs them. A part that fails or hangs is left out, with the reason."""

from __future__ import annotations

import contextlib
import io
import os
import re
import shutil
import stat
import subprocess
import sys
import tarfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from importlib import metadata
from itertools import groupby, pairwise
from pathlib import Path
from typing import IO, Any, TypeVar

import vsync
from vsync.client.client import Client, connect
from vsync.client.probe import probe
from vsync.config.file import DEFAULT_SOCKET, DaemonConfig, load_daemon
from vsync.config.plugins import DISTRIBUTION, program_modules
from vsync.config.toml import read_toml
from vsync.core.flight_recorder import CHECKPOINT, NOTE, Recording
from vsync.errors import RecordingError
from vsync.helpers.files import read_file
from vsync.helpers.text import one_line
from vsync.monitoring.report.redaction import Redaction, to_json
from vsync.testing.observations import Delivered, Event, Noted
from vsync.testing.replay import Divergence, check_rules, rerun

PART_S = 30.0
ANSWER_S = 5.0  #: a daemon that is silent for this time is not asked any more
RECORDINGS = 2  #: of those that the daemon has written by itself
_PYTHON = (sys.executable, "-P", "-m")  # -P: no module of the current folder
_ABOUT = """\
A report of one vsync node. Times are UTC.
It has no cluster keys, options of STONITH agents, value blocks or messages.
It has addresses, and names of hosts, users, programs, groups and locks.
"""

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Sources:
    """Where to look. ``None``: where the configuration says."""

    config: str
    node: str | None
    url: str | None
    state_dir: Path | None
    log: Path | None


class Report:
    """The constructor collects it. ``missing`` says for each part that is left out why.

    ``commands`` are by name. Each returns what it prints for the daemon at a URL.
    """

    def __init__(self, sources: Sources, commands: Mapping[str, Callable[[str], str]]) -> None:
        self._commands = commands
        self.missing: list[str] = []
        self._files: dict[str, str] = {}
        self._running: dict[str, Future[object]] = {}
        self._redaction = Redaction({})
        daemon = self._configuration(sources)
        url = sources.url or os.environ.get("VSYNC_URL") or str(daemon.socket if daemon else DEFAULT_SOCKET)
        status = self._daemon(url)
        self._add("host.txt", machine)
        self._run("network.txt", "ip", "-details", "address")
        self._logs(sources.log or (daemon.log_file if daemon else None))
        configured = daemon.state_dir if daemon else DaemonConfig().state_dir.parent
        self._state(Path(sources.state_dir or status.get("state_dir") or configured))
        for name, result in self._running.items():
            self._keep(name, self._wait(name, result))

    def pack(self, file: IO[bytes], folder: str) -> None:
        """Write a compressed tar archive."""
        about = _ABOUT + "".join(f"\nLeft out: {line}\n" for line in self.missing)
        with tarfile.open(fileobj=file, mode="w:gz", compresslevel=6) as archive:
            for name, text in {"README.txt": about, **self._files}.items():
                data = self._redaction.clean(text).encode(errors="backslashreplace")
                entry = tarfile.TarInfo(f"{folder}/{name}")
                entry.size, entry.mtime = len(data), int(time.time())
                archive.addfile(entry, io.BytesIO(data))

    def _configuration(self, sources: Sources) -> DaemonConfig | None:
        tables = self._try("config.json", partial(read_toml, sources.config))
        if tables is None:
            return None
        self._redaction = Redaction(tables)
        self._files["config.json"] = to_json(self._redaction.config)
        node = [sources.node] if sources.node else []
        self._run("config-check.txt", *_PYTHON, "vsync.runtime.config_check", sources.config, *node)
        return self._try("the paths of [daemon]", partial(load_daemon, sources.config, sources.node))

    def _daemon(self, url: str) -> dict[str, Any]:
        """Ask the daemon, and return its status."""

        def ask(question: Callable[[Client], T]) -> T:
            with connect(url, "vsync report") as client:
                return question(client)

        found = probe(url, name="vsync report", timeout=ANSWER_S)
        status: dict[str, Any] = dict(found.status or {})
        if pid := found.trouble.pid if found.trouble else status.get("pid"):
            self._add("process.txt", partial(process, pid))
        if found.trouble:
            self._leave_out("status and locks", found.trouble.text)
            return {}
        self._try("a new recording", partial(ask, Client.record))  # before this report's requests fill it
        self._files["status.json"] = to_json(status)
        for name, command in self._commands.items():
            self._add(f"{name}.txt", partial(command, url))
        self._add("nodes.json", partial(ask, Client.nodes))
        self._add("settings.json", partial(ask, Client.settings))
        for module in program_modules():
            if hasattr(module, "report_part"):
                name = f"{module.__name__.partition('.')[0]}.json"
                self._running[name] = _start(partial(module.report_part, url))
        return status

    def _logs(self, log: Path | None) -> None:
        if log is not None:
            self._add("log.txt", partial(tail, log))
            if self._try("log.1.txt", (rotated := Path(f"{log}.1")).exists):
                self._add("log.1.txt", partial(tail, rotated))
        if os.path.isdir("/run/systemd/system"):
            journal = ("journalctl", "--unit=vsyncd", "--lines=20000", "--output=short-iso-precise", "--utc")
            self._run("journal.txt", *journal)
            # Not the whole unit: its environment may have the credentials of a fence agent.
            wanted = "ActiveState,SubState,Result,StatusText,NRestarts,ExecMainStatus,User,FragmentPath,DropInPaths"
            self._run("unit.txt", "systemctl", "show", "vsyncd", f"--property={wanted}")
        elif log is None:
            self._leave_out("the log", "this host has no journal; specify the log file with --log")

    def _state(self, folder: Path) -> None:
        self._add("state-directory.txt", partial(listing, folder))
        if "state-directory.txt" in self._files:
            for path in self._try("recordings", partial(_recordings, folder)) or ():
                self._add(f"flight/{'-'.join(path.stem.split('-')[:2])}.txt", partial(timeline, path))

    def _run(self, name: str, *command: str) -> None:
        """Start a command. It runs while the other parts are collected."""
        self._running[name] = _start(partial(output, *command))

    def _add(self, name: str, make: Callable[[], object]) -> None:
        self._keep(name, self._try(name, make))

    def _keep(self, name: str, made: object) -> None:
        if made is not None:
            self._files[name] = made if isinstance(made, str) else to_json(made)

    def _try(self, name: str, make: Callable[[], T]) -> T | None:
        return self._wait(name, _start(make))

    def _wait(self, name: str, result: Future[T]) -> T | None:
        try:
            return result.result(PART_S)
        except Exception as e:  # noqa: BLE001 - a report is wanted most when things are broken
            self._leave_out(name, str(e) or (repr(e) if result.done() else f"no result in {PART_S:g} s"))
            return None

    def _leave_out(self, name: str, why: str) -> None:
        self.missing.append(one_line(self._redaction.clean(f"{name}: {why}")))


def _start(make: Callable[[], T]) -> Future[T]:
    """Call ``make`` on a thread, as it may wait for a disk that hangs."""
    result: Future[T] = Future()

    def work() -> None:
        try:
            result.set_result(make())
        except Exception as e:  # noqa: BLE001 - the future raises it again
            result.set_exception(e)

    threading.Thread(target=work, name="vsync-report", daemon=True).start()
    return result


def _recordings(folder: Path) -> list[Path]:
    """Return the newest one, and the newest ones of failures."""
    found = sorted([*folder.glob("flight/*.rec"), *folder.glob("*/flight/*.rec")], key=lambda path: path.name)
    failures = [path for path in found if of_failure(path)]
    return sorted({*found[-1:], *failures[-RECORDINGS:]})


# -- host ------------------------------------------------------------------------------------------------------
# The parts of a report that need no daemon. Each function returns the text of one.

COMMAND_S = 20
LOG_BYTES = 4 << 20
_KERNEL = (
    "uptime", "loadavg", "meminfo", "pressure/cpu", "pressure/io", "pressure/memory", "net/dev", "net/snmp",
    "sys/net/core/rmem_max", "sys/net/core/wmem_max", "sys/fs/file-nr",
)  # fmt: skip


def machine() -> str:
    """Versions, load, memory and network counters."""
    lines = [f"vsync {vsync.__version__}", f"Python {sys.version}"]
    for wanted in metadata.requires(DISTRIBUTION) or ():
        if "extra" not in wanted:
            name = re.split(r"[^\w.-]", wanted)[0]
            lines.append(f"{name} {metadata.version(name)}")
    lines += [" ".join(os.uname()), f"{os.cpu_count()} processors", ""]
    return "\n".join(lines) + _contents([Path("/etc/os-release"), *(Path("/proc", name) for name in _KERNEL)])


def process(pid: int) -> str:
    """State and limits of the daemon, and where its threads wait. Its environment may have secrets."""
    folder = Path(f"/proc/{pid}")
    return _contents([folder / "status", folder / "limits", *sorted(folder.glob("task/*/wchan"))])


def listing(folder: Path) -> str:
    """Free space, and the names, owners and sizes of the files. Raises ``OSError``."""
    lines = [f"{shutil.disk_usage(folder).free} bytes are free"]
    for path in sorted([folder, *folder.iterdir(), *folder.glob("*/*")]):
        with contextlib.suppress(FileNotFoundError):
            state = path.lstat()
            when = f"{datetime.fromtimestamp(state.st_mtime, UTC):%Y-%m-%dT%H:%M:%SZ}"
            owner = f"{stat.filemode(state.st_mode)} {state.st_uid}:{state.st_gid}"
            lines.append(one_line(f"{owner} {state.st_size:>9} {when} {path}"))
    return "\n".join(lines) + "\n"


def tail(path: Path) -> str:
    """The last whole lines of a log. Raises ``OSError``, also for a link: the daemon's user could have made it."""
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NOFOLLOW | os.O_NONBLOCK)) as file:
        state = os.fstat(file.fileno())
        if not stat.S_ISREG(state.st_mode):
            raise OSError(f"{path} is not a file")
        cut = file.seek(max(0, state.st_size - LOG_BYTES))
        text = file.read(LOG_BYTES).decode(errors="backslashreplace")
    return text.partition("\n")[2] if cut else text


def output(*command: str) -> str:
    """What a command prints, and its exit code. Raises ``OSError``, ``TimeoutExpired``."""
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, errors="backslashreplace", timeout=COMMAND_S
    )
    return f"{done.stdout}{done.stderr}(exit code {done.returncode})\n"


def _contents(paths: Iterable[Path]) -> str:
    text = ""
    for path in paths:
        with contextlib.suppress(OSError):
            text += f"\n# {path}\n{path.read_text(errors='replace').rstrip()}\n"
    return text


# -- timelines -------------------------------------------------------------------------------------------------
# What a flight recording says about the protocol, without its messages.
#
# The recording is run again on this host. Views and events are kept. Messages are only counted: even a checksum
# would give away a short one.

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
