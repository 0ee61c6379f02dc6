"""Which statements of the lock service do seeds of the swarm not reach?

    python -m dlm.testing.swarm.coverage --jobs 2

Only statements in functions count: all others run when their module is imported, whatever the seeds do.
"""

from __future__ import annotations

import argparse
import ast
import sys
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

import dlm
from dlm.testing.swarm.run import run_seed
from vsync.testing.tools.spread import add_seed_options, spread

__all__ = ["GOAL", "Place", "main", "statements", "unreached"]

PACKAGES = ("table", "replication", "node")
GOAL = 0.95

Place = tuple[str, int]  #: a file and a line

_ROOT = Path(dlm.__file__).parent
_open_lines: dict[CodeType, set[int]] = {}  # of this process: the lines of each function that have not run yet


@cache
def statements() -> dict[Place, Place]:
    """Return, for each line of a statement, the statement's first line."""
    found: dict[Place, Place] = {}
    for path in sorted(path for package in PACKAGES for path in (_ROOT / package).rglob("*.py")):
        for statement in _in_functions(ast.parse(path.read_text(encoding="utf-8")), False):
            for line in range(statement.lineno, (statement.end_lineno or 0) + 1):
                found[str(path), line] = str(path), statement.lineno  # an inner statement comes later, and wins
    return found


def _in_functions(tree: ast.AST, inside: bool) -> Iterator[ast.stmt]:
    for child in ast.iter_child_nodes(tree):
        if inside and isinstance(child, ast.stmt) and _makes_code(child):
            yield child
        yield from _in_functions(child, inside or isinstance(child, ast.FunctionDef))


def _makes_code(statement: ast.stmt) -> bool:
    if isinstance(statement, ast.Expr):
        return not isinstance(statement.value, ast.Constant)
    if isinstance(statement, ast.AnnAssign):
        return statement.value is not None
    return not isinstance(statement, ast.Nonlocal | ast.Global)


def _newly_reached(seed: int) -> set[Place]:
    """Run a seed, and return the statements that this process has reached for the first time."""
    known, reached = statements(), set()

    def line(frame: FrameType, event: str, arg: Any) -> Any:
        lines = _open_lines[frame.f_code]
        if event == "line" and frame.f_lineno in lines:
            lines.remove(frame.f_lineno)
            reached.add(known[frame.f_code.co_filename, frame.f_lineno])
        return line

    def call(frame: FrameType, event: str, arg: Any) -> Any:
        code = frame.f_code
        if (lines := _open_lines.get(code)) is None:
            own = {number for _, _, number in code.co_lines() if number and (code.co_filename, number) in known}
            lines = _open_lines[code] = own
        return line if lines else None  # a function whose lines have all run costs little

    before = sys.gettrace()
    sys.settrace(call)
    try:
        run_seed(seed)
    finally:
        sys.settrace(before)
    return reached


def unreached(seeds: Sequence[int], jobs: int = 1, enough: float = 1.0) -> tuple[list[Place], int]:
    """Return the statements that these seeds do not reach, and how many statements there are.

    It leaves out the rest of the seeds when the share ``enough`` is reached.
    """
    _open_lines.clear()
    every = set(statements().values())
    left = set(every)
    for reached in spread(_newly_reached, seeds, jobs):
        left -= reached
        if len(left) <= (1 - enough) * len(every):
            break
    return sorted(left), len(every)


def main(argv: Sequence[str] | None = None) -> int:
    """Print what is left. Return 0 if the seeds reach ``GOAL``."""
    parser = argparse.ArgumentParser(
        prog="python -m dlm.testing.swarm.coverage", description=__doc__.splitlines()[0]
    )
    add_seed_options(parser, 300)
    args = parser.parse_args(argv)
    left, count = unreached(args.seeds, args.jobs)
    for file, number in left:
        text = Path(file).read_text(encoding="utf-8").splitlines()[number - 1].strip()
        print(f"{Path(file).relative_to(_ROOT.parent)}:{number}: {text}")
    share = 1 - len(left) / count
    print(f"{len(args.seeds)} seeds reach {count - len(left)} of {count} statements: {share:.1%}")
    return 0 if share >= GOAL else 1


if __name__ == "__main__":
    sys.exit(main())
