"""Reads and writes a dictionary once. No program keeps a copy, so only the disks carry it through an operation."""

import sys
from pathlib import Path

import vsync
from tests.trial.program import Application
from tests.trial.records import UNATTENDED

if __name__ == "__main__":
    with vsync.connect() as client, vsync.ReplicatedDict(client, UNATTENDED) as counters:
        Application(Path(sys.argv[1]), UNATTENDED, None).increment(UNATTENDED, counters)
