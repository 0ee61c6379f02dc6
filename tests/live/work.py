"""The interpreter's work in each core, while one caller sends a request as soon as it has its last reply."""

from __future__ import annotations

import sys
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any

import dlm
import vsync
from tests.live.cores import Cores
from vsync.core.core import Reply
from vsync.ring.outputs import Send

__all__ = ["HOMES", "Caller", "Work"]

HOP_US = 50  #: from node to node, and from a reply to the next request
HOMES = tuple(str(Path(package.__file__ or "").parent) for package in (dlm, vsync))


class Caller:
    """A client of node 1. It drives the cores as event loops do: ``next_deadline`` follows each input."""

    def __init__(self, cores: Cores) -> None:
        self.cores = cores
        self.node = 1  #: whose core is running
        self._frames: deque[tuple[int, bytes]] = deque()
        self._replies: list[Reply] = []
        self._due = dict.fromkeys(cores.cores, 0)
        self._h = 1000

    def pair(self, name: bytes) -> None:
        """Lock and unlock, with the arguments that ``dlm.Client`` sends."""
        self._h += 1
        self._call("lock", {"space": "default", "valblk": True, "xid": 0, "owner": 1, "name": name, "mode": 5})
        self._call("unlock", {})

    def wait(self, span: int) -> None:
        """Let ``span`` µs pass. All cores look at their timers first."""
        self._due = dict.fromkeys(self._due, 0)
        for _ in range(span // HOP_US):
            self._hop()

    def _hop(self) -> None:
        """Let the frames arrive that are under way, and the timers fire that are due by then."""
        self.cores.now += HOP_US
        for _ in range(len(self._frames)):
            node, frame = self._frames.popleft()
            self._turn(node, self.cores[node].receive, frame)
        for node, due in self._due.items():
            if due <= self.cores.now:
                self._turn(node, self.cores[node].fire)

    def _call(self, verb: str, args: dict[str, Any]) -> None:
        limit = self.cores.now + 5_000_000
        self._turn(1, self.cores[1].request, 1, 1, "dlm", verb, {**args, "h": self._h})
        while not self._replies:
            assert self.cores.now < limit, f"{verb} is not answered"
            self._hop()
        assert self._replies.pop().ok
        self._hop()

    def _turn(self, node: int, event: Callable[..., None], *args: Any) -> None:
        self.node, core = node, self.cores[node]
        event(*args, self.cores.now)
        if core.engine.flush_due:
            core.flush(self.cores.now)
        for output in core.take_outputs():
            if isinstance(output, Send):
                self._frames.extend((to, output.frame) for to in output.to)
            elif isinstance(output, Reply):
                self._replies.append(output)
        self._due[node] = core.next_deadline() or sys.maxsize


class Work:
    """Calls and bytecode steps, by node. Calls of built-in functions count, too."""

    def __init__(self, caller: Caller) -> None:
        self.calls: Counter[int] = Counter()
        self.bytecodes: Counter[int] = Counter()
        self._caller = caller

    @contextmanager
    def counting(self) -> Iterator[Work]:
        """Count what happens in the block."""
        profile, trace = sys.getprofile(), sys.gettrace()
        sys._getframe().f_trace_opcodes = True  # Python 3.12 wants that before ``settrace``
        sys.setprofile(self._profile)
        sys.settrace(self._trace)
        try:
            yield self
        finally:
            sys.settrace(trace)
            sys.setprofile(profile)

    def _profile(self, frame: FrameType, event: str, arg: Any) -> None:
        if event in ("call", "c_call") and frame.f_code.co_filename.startswith(HOMES):
            self.calls[self._caller.node] += 1

    def _trace(self, frame: FrameType, event: str, arg: Any) -> Any:
        if not frame.f_code.co_filename.startswith(HOMES):
            return None
        frame.f_trace, frame.f_trace_lines, frame.f_trace_opcodes = self._step, False, True
        return self._step

    def _step(self, frame: FrameType, event: str, arg: Any) -> Any:
        self.bytecodes[self._caller.node] += event == "opcode"
        return self._step
