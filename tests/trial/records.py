"""The records of a trial. All processes append to one file and share the monotonic clock."""

import json
import os
import time
from typing import NamedTuple

PERIOD_S = 20  #: of the periodic job; longer than a failed holder can block its lock
ONCE_PERIOD_S = 300  #: of the at-most-once job; most crashes are over before the period is
REMOTE = "remote"  #: the host of the remote programs
DICTIONARY = "dictionary"  #: the programs with both libraries share it
UNATTENDED = "unattended"  #: a dictionary that no program has open during an operation
COUNTER, ONCE = "counter", "once"  #: the tasks, and the names of the counter and of the at-most-once job
FACTS = "facts"  #: the private lockspace in which local and remote users share jobs and the counter
UNCONTENDED = "uncontended"  #: the lockspace of the locks that have no rival, and the prefix of their names
GREEDY = "greedy"  #: the task of the greedy program, and the prefix of its names
OPERATOR = "operator"
RECORDS = "records.jsonl"


class Record(NamedTuple):
    """``Verdict`` has a method for each event, which takes the details as arguments."""

    time: float
    program: str
    task: str  #: "job", "leader", or the name of a lock, a counter or a dictionary
    event: str
    details: dict


class Recorder:
    def __init__(self, directory, program):
        self._file = os.open(directory / RECORDS, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        self._program = program

    def __call__(self, task, event, **details):
        record = Record(time.monotonic(), self._program, task, event, details)
        os.write(self._file, json.dumps(record).encode() + b"\n")


def new_records(file):
    """Yield the complete records after the position of a binary file."""
    while (line := file.readline()).endswith(b"\n"):
        yield Record(*json.loads(line))
    file.seek(-len(line), os.SEEK_CUR)
