"""Which statements of the lock service do seeds of the swarm and of the recipes not reach?

    python -m tests.sim coverage --jobs 2

Only statements in functions count: all others run when their module is imported, whatever the seeds do.
"""

from __future__ import annotations

import argparse
import ast
import gc
from collections.abc import Iterator, Sequence
from functools import cache
from importlib import import_module
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any

import dlm
from tests.lab.locks.barriers import seeds as barriers
from tests.lab.locks.facts import seeds as facts
from tests.lab.locks.semaphores import seeds as semaphores
from tests.lab.locks.swarm.plan import draw_outages, draw_plan, draw_short_memory
from tests.lab.locks.swarm.run import run_plan
from tests.lab.locks.workers import seeds as workers
from tests.lab.ring.tools.spread import add_seed_options, spread

PACKAGES = ("table", "node")
GOAL = 0.95

Place = tuple[str, int]  #: a file and a line

_ROOT = Path(dlm.__file__).parent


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


class _AddProbes(ast.NodeTransformer):
    """Puts ``_reached_lines.add(LINE)`` before each statement that counts."""

    def __init__(self, tree: ast.AST) -> None:
        self._counted = set(_in_functions(tree, False))

    def visit(self, node: ast.AST) -> Any:
        self.generic_visit(node)
        if not isinstance(node, ast.stmt) or node not in self._counted:
            return node
        probe = ast.parse(f"_reached_lines.add({node.lineno})").body[0]
        return [ast.increment_lineno(probe, node.lineno - 1), node]


def _nested(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _nested(constant)


@cache
def _add_probes() -> dict[str, set[int]]:
    """Make the functions of this process record their statements, and return the reached lines of each file.

    ``sys.settrace`` would be simpler, but makes a seed several times slower.
    """
    reached: dict[str, set[int]] = {file: set() for file, _ in statements()}
    probed = {}
    for file, lines in reached.items():
        parts = Path(file).relative_to(_ROOT.parent).with_suffix("").parts
        vars(import_module(".".join(parts).removesuffix(".__init__")))["_reached_lines"] = lines
        tree = ast.parse(Path(file).read_text(encoding="utf-8"))
        for code in _nested(compile(_AddProbes(tree).visit(tree), file, "exec", dont_inherit=True)):
            probed[file, code.co_qualname, code.co_firstlineno] = code
    for function in gc.get_objects():
        if type(function) is FunctionType and (code := function.__code__).co_name != "<lambda>":
            function.__code__ = probed.get((code.co_filename, code.co_qualname, code.co_firstlineno), code)
    return reached


def _reached_by(seed: int) -> set[Place]:
    """Run a seed, and return the statements that it reaches. Every tenth also runs in each special simulator."""
    reached = _add_probes()
    for lines in reached.values():
        lines.clear()
    run_plan(draw_plan(seed))
    if seed % 10 == 0:
        run_plan(draw_outages(seed))
        run_plan(draw_short_memory(seed))
        for simulator in facts, semaphores, barriers, workers:
            simulator.run_seed(seed)
    return {(file, line) for file, lines in reached.items() for line in lines}


def unreached(seeds: Sequence[int], jobs: int = 1, enough: float = 1.0) -> tuple[list[Place], int]:
    """Return the statements that these seeds do not reach, and how many statements there are.

    It leaves out the rest of the seeds when the share ``enough`` is reached.
    """
    every = set(statements().values())
    left = set(every)
    for reached in spread(_reached_by, seeds, jobs):
        left -= reached
        if len(left) <= (1 - enough) * len(every):
            break
    return sorted(left), len(every)


def main(argv: Sequence[str], prog: str) -> int:
    """Print what is left. Return 0 if the seeds reach ``GOAL``."""
    parser = argparse.ArgumentParser(prog=f"python -m {prog}", description=__doc__.splitlines()[0])
    add_seed_options(parser, 300)
    args = parser.parse_args(argv)
    left, count = unreached(args.seeds, args.jobs)
    for file, number in left:
        text = Path(file).read_text(encoding="utf-8").splitlines()[number - 1].strip()
        print(f"{Path(file).relative_to(_ROOT.parent)}:{number}: {text}")
    share = 1 - len(left) / count
    print(f"{len(args.seeds)} seeds reach {count - len(left)} of {count} statements: {share:.1%}")
    return 0 if share >= GOAL else 1
