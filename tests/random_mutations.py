"""Draw random mutations of the safety-critical code, and report those that no test catches (docs/testing.md)."""

from __future__ import annotations

import argparse
import ast
import hashlib
import inspect
import multiprocessing
import os
import sys
from contextlib import nullcontext
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from textwrap import dedent

import pytest

from tests.mutation import reverted

ROOT = Path(__file__).parents[1]
#: Patterns of files. A name after a colon selects one function.
AREAS = {
    "keeping": """dlm/client/session/keeping/*.py dlm/node/restarts/*.py dlm/node/requests/keep_requests.py
        dlm/*/*/kept_locks.py dlm/node/locks/parked_locks.py dlm/table/grants/overdue.py
        dlm/table/copies/keep_time.py""",
    "leases": """dlm/table/copies/lease.py dlm/table/copies/*_holders.py vsync/ipc/lease_page.py
        vsync/runtime/loop/leases.py vsync/ipc/remote/lease.py vsync/ipc/remote/channel.py:_renew
        vsync/ring/ordering/token_visit.py:_accept vsync/core/core.py:lease_basis""",
    "replies": "dlm/node/locks/*replies.py",
    "quorum": "vsync/quorum/*.py",
    "recovery": """vsync/ring/membership/recovery.py vsync/ring/membership/interrupted.py
        dlm/table/copies/surviving_state.py dlm/table/copies/catch_up.py""",
}
DOCSTRINGS_AND_LOGGING = ("'", '"', "_log.", "e.log(", "self._host.event(")


@dataclass(frozen=True)
class Site:
    """A condition to negate or a statement to drop. ``index`` is its position in ``ast.walk`` of the function."""

    function: object
    index: int
    node: ast.AST

    def rank(self, seed):
        """Hash the site, so that a change of other functions does not change the draw."""
        key = f"{seed} {self.function.__module__} {self.function.__qualname__} {self.index}"
        return hashlib.sha256(key.encode()).digest()

    def mutant(self):
        tree = parse(self.function)
        target = list(ast.walk(tree))[self.index]

        class Editor(ast.NodeTransformer):
            def visit(self, node):
                if node is not target:
                    return self.generic_visit(node)
                return ast.UnaryOp(ast.Not(), node) if isinstance(node, ast.expr) else ast.Pass()

        tree.decorator_list = []
        return reverted(self.function, dedent(inspect.getsource(self.function)), ast.unparse(Editor().visit(tree)))

    def __str__(self):
        code, verb = self.function.__code__, "negate" if isinstance(self.node, ast.expr) else "drop"
        place = f"{Path(code.co_filename).relative_to(ROOT)}:{code.co_firstlineno + self.node.lineno - 1}"
        return f"{place}: {verb} {ast.unparse(self.node)}"


def functions(pattern):
    """Yield the functions and methods of these files, except constructors: any test notices a missing field."""
    files, _, only = pattern.partition(":")
    for path in sorted(ROOT.glob(files)):
        module = import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
        for owner in [module, *filter(inspect.isclass, vars(module).values())]:
            for name, value in vars(owner).items():
                function = inspect.unwrap(getattr(value, "fget", value))
                is_own = inspect.isfunction(function) and function.__code__.co_filename == str(path)
                if is_own and name != "__init__" and only in ("", name):
                    yield function


def parse(function):
    return ast.parse(dedent(inspect.getsource(function))).body[0]


def assigns_field(node):
    parts = [part for target in node.targets for part in ast.walk(target)]
    return any(isinstance(part, ast.Attribute | ast.Subscript) for part in parts)


def sites(function):
    """Yield the possible mutations, except those that only leave a variable or the result undefined."""
    tree = parse(function)
    chosen = []
    for node in ast.walk(tree):
        match node:
            case ast.If() | ast.While() | ast.IfExp():
                chosen.append(node.test)
            case ast.comprehension():
                chosen += node.ifs
            case ast.Return() | ast.Assign() if isinstance(node.value, ast.Compare | ast.BoolOp):
                chosen.append(node.value)
        match node:
            case ast.Assign() if assigns_field(node):
                chosen.append(node)
            case ast.Expr() if not ast.unparse(node).startswith(DOCSTRINGS_AND_LOGGING):
                chosen.append(node)
            case ast.Return() if node is not tree.body[-1]:
                chosen.append(node)
            case ast.AugAssign() | ast.Delete() | ast.Raise() | ast.Break() | ast.Continue():
                chosen.append(node)
    return [Site(function, index, node) for index, node in enumerate(ast.walk(tree)) if node in chosen]


def draw(area, seed, count):
    found = [site for pattern in AREAS[area].split() for each in functions(pattern) for site in sites(each)]
    return sorted(found, key=lambda site: site.rank(seed))[:count]


def run_tests(site, arguments):
    """Run pytest in a child process, without the cases of other mutants: they do not test the real code."""

    def child():
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        with site.mutant().alive() if site else nullcontext():
            code = pytest.main(["-x", "-k", "not mutant:", *arguments])
        sys.exit(int(code))

    process = multiprocessing.get_context("fork").Process(target=child)
    process.start()
    process.join()
    return process.exitcode


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--area", choices=AREAS, action="append", help="default: all")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=12, help="mutations for each area")
    parser.add_argument("pytest", nargs="*", help="its arguments, after --; without any, only list the mutations")
    args = parser.parse_args()
    drawn = [site for area in args.area or AREAS for site in draw(area, args.seed, args.count)]
    if not args.pytest:
        print(*drawn, sep="\n")
        return 0
    if run_tests(None, args.pytest):
        parser.error("these tests do not pass without a mutation")
    caught = 0
    for site in drawn:
        is_caught = run_tests(site, args.pytest) != 0
        caught += is_caught
        print("caught  " if is_caught else "SURVIVED", site, flush=True)
    print(f"{caught} of {len(drawn)} mutations caught")
    return int(caught < len(drawn))


if __name__ == "__main__":
    sys.exit(main())
