"""A reader of the log who stands still: the process goes on, and the log says what it lacks."""

from __future__ import annotations

import json
import re
import subprocess
import sys

import pytest
import structlog
from structlog.stdlib import ExtraAdder, ProcessorFormatter

from vsync.helpers import logs
from vsync.helpers.logs import WAITING, get_logger

PROGRAM = """
import sys
from vsync.helpers.logs import configure, get_logger

configure("info", "text")
log = get_logger("test")
for number in range(int(sys.argv[1])):
    log.info("line", number=number)
print("still here", flush=True)
sys.stdin.read()
print("the last word", file=sys.stderr)
"""


def program(lines):
    """A process that logs so many lines, says so, and waits for the end of its input."""
    command = [sys.executable, "-c", PROGRAM, str(lines)]
    pipe = subprocess.PIPE
    return subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)


@pytest.mark.long
def test_nobody_waits_for_the_reader_of_the_log():
    with program(20_000) as process:
        assert process.stdout.readline() == "still here\n"
        log = ""
        while "log_lines_dropped" not in log:
            log += process.stderr.readline()
        process.communicate(timeout=60)
    numbers = [int(number) for number in re.findall(r" line number=(\d+)$", log, re.MULTILINE)]
    assert numbers[:WAITING] == list(range(WAITING))
    assert numbers == sorted(set(numbers))  # with gaps, if the queue was full before the pipe was
    (dropped,) = re.findall(r"log_lines_dropped lines=(\d+)$", log, re.MULTILINE)
    assert len(numbers) + int(dropped) == 20_000


def test_the_end_is_waited_for():
    with program(3) as process:
        _, log = process.communicate(timeout=60)
    assert re.findall(r"number=\d|the last word", log) == ["number=0", "number=1", "number=2", "the last word"]


def test_a_reader_who_is_gone():
    with program(3) as process:
        process.stderr.close()
        process.stdin.close()
        assert process.wait(60) == 0


def test_an_event_in_a_program_is_an_ordinary_record_with_fields(caplog):
    get_logger("vsync.test").warning("slow_disk", ms=350, name="a")
    (record,) = caplog.records
    assert (record.name, record.getMessage()) == ("vsync.test", "slow_disk ms=350 name=a")
    formatter = structlog.stdlib.ProcessorFormatter(
        processor=structlog.processors.JSONRenderer(), foreign_pre_chain=[structlog.stdlib.ExtraAdder()]
    )
    assert json.loads(formatter.format(record)).items() >= {"event": "slow_disk", "ms": 350, "name_": "a"}.items()


def test_a_formatter_of_structlog_shows_the_traceback_of_a_child_process(caplog):
    try:
        raise KeyError("k")
    except KeyError:
        get_logger("vsync.test").exception("failed", node=1)
    logs.receive_records([logs._RecordFormatter().format(caplog.records[0]).encode()])
    fields = {}
    processors = [lambda _, __, event: fields.update(event) or ""]
    formatter = ProcessorFormatter(processors=processors, foreign_pre_chain=[ExtraAdder()])
    formatter.format(caplog.records[1])
    assert (fields["event"], fields["node"]) == ("failed", 1)
    assert "KeyError" in fields["exception"]
