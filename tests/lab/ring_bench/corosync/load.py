"""Load for an installed corosync: the C program beside this file, one at each of three nodes.

It is compiled when it is needed. A program in Python would measure Python instead of corosync.
"""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import sys
from pathlib import Path

from tests.lab.ring_bench.corosync import cluster as corosync
from tests.lab.ring_bench.opened import Opened
from tests.lab.ring_bench.report.rows import Sample, sample
from vsync.errors import VsyncError

SOURCE = Path(__file__).with_name("cpg_load.c")


def missing() -> str:
    """Return why it cannot be measured here; nothing if it can."""
    if _compiler() is None:
        return "there is no C compiler (package gcc)"
    return corosync.missing()


class CorosyncLoad(Opened):
    """Three daemons and their members. ``with`` starts and ends them. The first one sends, all receive."""

    def __init__(self, *, encrypted: bool = False) -> None:
        self._subject = corosync.CorosyncSubject(encrypted=encrypted)
        self._members: list[subprocess.Popen[str]] = []

    def latency(self, size: int, count: int) -> Sample:
        """Measure from submission to own delivery, one message at a time."""
        return sample([float(word) for word in self._ask(f"lat {size} {count}")])

    def throughput(self, size: int, seconds: float) -> Sample:
        """Measure messages per second, delivered to their sender."""
        count, spent = self._ask(f"thr {size} {seconds}")
        return Sample(int(count) / float(spent))

    def _ask(self, line: str) -> list[str]:
        sender = self._members[0]
        assert sender.stdin is not None
        assert sender.stdout is not None
        sender.stdin.write(line + "\n")
        sender.stdin.flush()
        words = sender.stdout.readline().split()
        if not words:
            raise VsyncError(f"the load generator for corosync exited with code {sender.wait()}")
        return words

    def _open(self, stack: contextlib.ExitStack) -> None:
        stack.callback(self._members.clear)
        stack.enter_context(self._subject)
        program = _compile(self._subject.folder)
        for name in self._subject.names:
            pipe = subprocess.PIPE
            member = self._subject.run(name, str(program), stdin=pipe, stdout=pipe, text=True)
            stack.callback(_end, member)
            assert member.stdout is not None
            if member.stdout.readline() != "ready\n":
                raise VsyncError(f"the load generator for corosync exited with code {member.wait()}")
            self._members.append(member)


def _end(member: subprocess.Popen[str]) -> None:
    member.kill()
    member.wait()
    for pipe in (member.stdin, member.stdout):
        assert pipe is not None
        pipe.close()


def _compiler() -> str | None:
    return shutil.which("cc") or shutil.which("gcc")


def _compile(folder: Path) -> Path:
    compiler, program = _compiler(), folder / "cpg_load"
    assert compiler is not None
    done = subprocess.run(
        [compiler, "-O2", "-o", str(program), str(SOURCE), "-l:libcpg.so.4"],
        stderr=subprocess.PIPE, text=True, check=False,
    )  # fmt: skip
    if done.returncode:
        print(done.stderr, file=sys.stderr)
        raise VsyncError(f"{SOURCE.name} was not compiled: {compiler} exited with code {done.returncode}")
    return program
