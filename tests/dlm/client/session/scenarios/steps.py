"""Calls a function before one chosen instruction of some work, as if a signal handler ran there.

Real handlers run at fewer places, so code that stands this stands them.
"""

import contextlib
import dis
import sys
import threading
from pathlib import Path

import dlm
import vsync

PACKAGES = tuple(f"{Path(package.__file__).parent}/" for package in (dlm, vsync))
SIMULATORS = tuple(f"{package}testing/" for package in PACKAGES)
TOOL = 3  #: of ``sys.monitoring``


class Strike(Exception):
    """What a signal handler raises."""


def strike():
    raise Strike


class Stepper:
    """``with Stepper() as stepper: stepper.run(...)``. Counts our packages' instructions in this thread."""

    def __enter__(self):
        self._thread, self._left, self._codes = threading.get_ident(), 0, set()
        if hasattr(sys, "monitoring"):  # there ``settrace`` misses instructions
            sys.monitoring.use_tool_id(TOOL, "steps")
            sys.monitoring.register_callback(TOOL, sys.monitoring.events.INSTRUCTION, self._instruction)
        return self

    def __exit__(self, *_):
        if hasattr(sys, "monitoring"):
            for code in self._codes:
                sys.monitoring.set_local_events(TOOL, code, 0)
            sys.monitoring.free_tool_id(TOOL)

    def run(self, work, step, handler=strike):
        """Return where the handler ran, or ``None`` if the work has fewer steps; and the ``Strike``, if any."""
        self._left, self._handler, self._where = step, handler, None
        [error] = self._traced(work)
        return self._where, error

    @contextlib.contextmanager
    def suspended(self):
        """Do not count the instructions of this block, in which the thread simulates other threads."""
        left, self._left, trace = self._left, 0, sys.gettrace()
        sys.settrace(None)
        try:
            yield
        finally:
            sys.settrace(trace)
            self._left = left

    def _traced(self, work):
        """A generator has an exception state of its own. A strike at the edge of ``except`` leaves that untidy."""
        error = None
        sys.settrace(self._entered)
        try:
            work()
        except Strike as struck:
            error = struck
        finally:
            sys.settrace(None)
            self._left = 0
        yield error
        del error

    def _entered(self, frame, event, arg):
        code, path = frame.f_code, frame.f_globals.get("__file__") or ""  # a mutant's code has no file name
        if self._left <= 0 or not path.startswith(PACKAGES) or path.startswith(SIMULATORS):
            return None
        if not hasattr(sys, "monitoring"):
            frame.f_trace_opcodes, frame.f_trace_lines = True, False
            return self._opcode
        if code not in self._codes:
            self._codes.add(code)
            sys.monitoring.set_local_events(TOOL, code, sys.monitoring.events.INSTRUCTION)
        return None

    def _opcode(self, frame, event, arg):
        if event == "opcode":
            self._left -= 1
            if not self._left:
                self._arrived(frame.f_code, frame.f_lasti)

    def _instruction(self, code, offset):
        if threading.get_ident() == self._thread:
            self._left -= 1
            if not self._left:
                self._arrived(code, offset)

    def _arrived(self, code, offset):
        line = next(line for start, end, line in code.co_lines() if start <= offset < end)
        self._where = f"{Path(code.co_filename).name}:{line} {code.co_name} {dis.opname[code.co_code[offset]]}"
        self._handler()
