"""Logging: structlog events on top of the standard ``logging``.

A library must not decide where logs go or what they look like. So in an embedding program, an event becomes an
ordinary record of the standard logger of the same name, with its fields as attributes. The daemon calls
``configure``: one line for each event on stderr, JSON unless that is a terminal.
"""

from __future__ import annotations

import atexit
import contextlib
import json
import logging
import os
import sys
import threading
import time
from collections.abc import Iterable, MutableMapping
from queue import Full, Queue
from typing import Any, TextIO, cast

import structlog

from vsync.helpers.text import as_word, one_line

WAITING = 4096  #: texts for standard error, most of them lines of the log, that may wait for its reader
CLOSE_S = 1.0  #: how long the end of the process waits for the reader

_PRIORITIES = ((logging.CRITICAL, 2), (logging.ERROR, 3), (logging.WARNING, 4), (logging.INFO, 6))  # of syslog

_Event = MutableMapping[str, Any]


def _to_text(logger: Any, name: str, event: _Event) -> str:
    """Return one line. The lines of a traceback follow it, indented, so that text of users in one cannot pass for a
    line of the log.
    """
    head = f"{event.pop('timestamp')} {event.pop('level'):<7} {event.pop('event')}"
    below = _indented(event.pop("exception", None) or "")
    return "\n".join([_line(head, event), *below])


def _line(head: str, fields: _Event) -> str:
    return one_line(" ".join([head, *(f"{key}={_value(value)}" for key, value in fields.items())]))


def _indented(trace: str) -> list[str]:
    return [f"  {one_line(line)}" for line in trace.split("\n") if line]


def _value(value: Any) -> str:
    return as_word(value) if isinstance(value, str) else repr(value)


def _emit(logger: logging.Logger, method: str, name: str, fields: dict[str, Any]) -> None:
    """Pass an event to the handlers of the program. Its message repeats the fields, for plain formatters."""
    level = logging.getLevelNamesMapping().get(method.upper(), logging.ERROR)  # the method may be ``exception``
    if not logger.isEnabledFor(level):
        return
    error = fields.pop("exc_info", None)
    error = error if isinstance(error, BaseException) else sys.exception() if error else None
    exc_info = None if error is None else (type(error), error, error.__traceback__)
    record = logger.makeRecord(logger.name, level, "", 0, _line(name, fields), (), exc_info)
    if exc_info:
        record.exc_text = "\n".join(_indented(logging.Formatter().formatException(exc_info)))
    taken = {*vars(record), "message", "asctime"}
    vars(record).update({f"{key}_" if key in taken else key: value for key, value in fields.items()}, event=name)
    logger.handle(record)


_renderer: Any = None  #: only a daemon has one


def _render(logger: Any, name: str, event: _Event) -> Any:
    return _renderer(logger, name, event)


_PROCESSORS: list[Any] = [
    structlog.stdlib.filter_by_level,
    structlog.contextvars.merge_contextvars,
    structlog.processors.add_log_level,
    structlog.processors.TimeStamper(fmt="iso", utc=True),
    structlog.processors.format_exc_info,
    _render,
]


class _Logger(structlog.stdlib.BoundLogger):
    """A handler or a filter of the program that raises costs one line of the log, and not the node."""

    def _proxy_to_logger(
        self, method_name: str, event: str | None = None, *event_args: str, **event_kw: Any
    ) -> Any:
        try:
            if _renderer is None:
                fields = {**structlog.get_context(self), **event_kw}
                return _emit(logging.getLogger(self.name), method_name, event or "", fields)
            return super()._proxy_to_logger(method_name, event, *event_args, **event_kw)
        except Exception as error:  # noqa: BLE001 - the program's code may raise anything
            with contextlib.suppress(Exception):
                sys.stderr.write(one_line(f"vsync: a log handler raised {error!r} for the event {event}") + "\n")


def get_logger(name: str) -> Any:
    """Return a structlog logger (``log.info("view_installed", ring="1.7b1")``) over ``logging.getLogger(name)``."""
    return structlog.wrap_logger(
        logging.getLogger(name),
        processors=_PROCESSORS,
        wrapper_class=_Logger,
        context_class=dict,
    )


class _StandardError:
    """Takes the place of ``sys.stderr`` in a process whose threads must not wait for the reader: a thread writes.

    The reader may stand still, as a pager, a stopped terminal or a full disk does. Then what does not fit into the
    queue is dropped, and the log says how much that was.
    """

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._waiting: Queue[str] = Queue(WAITING)
        self._dropped = 0
        self._thread = threading.Thread(target=self._work, name="vsync-log", daemon=True)
        self._thread.start()

    def write(self, text: str) -> int:
        """Queue a text. Never blocks."""
        if threading.current_thread() is self._thread:
            self._write(text)
            return len(text)
        try:
            self._waiting.put_nowait(text)
        except Full:
            self._dropped += 1
        return len(text)

    def flush(self) -> None:
        """Nothing to do: the thread writes as soon as it can."""

    def close(self) -> None:
        """Wait until all is written, but not for long. To be called before the process ends."""
        limit = time.monotonic() + CLOSE_S
        while self._waiting.unfinished_tasks and time.monotonic() < limit:
            time.sleep(0.001)

    def fileno(self) -> int:
        """Return the descriptor that is written to."""
        return self._fd

    def isatty(self) -> bool:
        """True if that is a terminal."""
        return os.isatty(self._fd)

    def _work(self) -> None:
        while True:
            self._write(self._waiting.get())
            if self._dropped and self._waiting.empty():
                dropped, self._dropped = self._dropped, 0
                get_logger(__name__).warning("log_lines_dropped", lines=dropped)
            self._waiting.task_done()

    def _write(self, text: str) -> None:
        data = text.encode(errors="backslashreplace")
        with contextlib.suppress(OSError):  # nobody reads any more, or the disk is full
            while data:
                data = data[os.write(self._fd, data) :]


class _JournalFormatter(logging.Formatter):
    """Begins each line with its priority, as in ``<4>``. journald takes that off again (sd-daemon(3))."""

    def format(self, record: logging.LogRecord) -> str:
        priority = next((number for level, number in _PRIORITIES if record.levelno >= level), 7)
        return "\n".join(f"<{priority}>{line}" for line in super().format(record).split("\n"))


def _is_journal() -> bool:
    """True if stderr goes to journald. The variable alone does not say so: children with other files inherit it."""
    try:
        stream = os.fstat(2)
    except OSError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{stream.st_dev}:{stream.st_ino}"


def print_error(text: str) -> None:
    """Write the sentence with which a daemon ends. It is no event, but journald gets its priority."""
    sys.stderr.write(f"{'<3>' if _is_journal() else ''}{one_line(text)}\n")


def set_format(log_format: str) -> None:
    """Write events from now on as ``json``, as ``text``, or ``auto``: as text on a terminal only."""
    global _renderer
    is_json = log_format == "json" or (log_format == "auto" and not sys.stderr.isatty())
    _renderer = structlog.processors.JSONRenderer(default=str) if is_json else _to_text


def configure(level: str = "info", log_format: str = "auto") -> None:
    """For programs that are daemons: log ``level`` and above to stderr. ``log_format``: auto, json, text.

    From now on nothing that is written to ``sys.stderr`` makes its writer wait.
    """
    set_format(log_format)
    formatter = _JournalFormatter() if _is_journal() else logging.Formatter()
    sys.stderr = _log_to(sys.stderr.fileno(), formatter, level.upper())


def _log_to(fd: int, formatter: logging.Formatter, level: str | int) -> TextIO:
    stream = cast(TextIO, _StandardError(fd))
    atexit.register(stream.close)
    handler = logging.StreamHandler(stream)
    handler.setFormatter(formatter)
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level)
    return stream


class _RecordFormatter(logging.Formatter):
    """Writes a whole record as one line of JSON. A traceback survives only as text."""

    def format(self, record: logging.LogRecord) -> str:
        super().format(record)
        fields = vars(record) | {"args": (), "exc_info": None}
        fields["msg"] = fields.pop("message")
        if record.exc_text:  # structlog's formatter ignores that attribute, and has this name for it
            fields["exception"] = record.exc_text
        return json.dumps(fields, default=str, skipkeys=True)


def send_records(fd: int, level: int) -> None:
    """For a node in a child process: pass its records to ``receive_records`` in the parent, without waiting."""
    _log_to(fd, _RecordFormatter(), level)


def receive_records(lines: Iterable[bytes]) -> None:
    """Pass the records of a child process to the handlers of this program, until the child exits."""
    for line in lines:
        with contextlib.suppress(Exception):  # a handler may raise, and a killed child may leave half a line
            record = logging.makeLogRecord(json.loads(line))
            if (logger := logging.getLogger(record.name)).isEnabledFor(record.levelno):
                logger.handle(record)
