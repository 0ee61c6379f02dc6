"""One module has the uses of CPython's internals, and explains them. The test clusters are exempt."""

import ast
import re
import sys
from functools import cache
from pathlib import Path

import pytest

from vsync.helpers import cpython

ROOT = Path(__file__).parents[2]
HOME = "vsync/helpers/cpython.py"

PRIVATE = re.compile(r"_[a-zA-Z]\w*")
BANNED = re.compile(r"meta_path|path_hooks|dis|opcode|co_code|(f|tb)_lasti")
HEAP = re.compile(r"get_refer(ents|rers)|get_objects|getrefcount|pythonapi")
FRAMES = re.compile(
    r"get_frame|currentframe|__code__|__closure__|f_(back|code|globals|locals)|co_\w+|tb_next|(tb|gi|cr|ag)_frame"
)
#: Python documents these despite their underscore.
DOCUMENTED = {"_thread", "_exit", "_asdict", "_field_defaults", "_fields", "_make", "_replace", "_name_", "_value_"}
#: A driver inherits these from tooz.
OF_TOOZ = {"_group_members", "_hooks_elected_leader", "_member_id"}


class Names:
    """What a source text defines, and what it takes from modules and objects."""

    def __init__(self, source):
        self.defined, self.used, self.foreign = set(), set(), set()
        modules, attributes = set(), []
        for node in ast.walk(ast.parse(source)):
            match node:
                case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                    self.defined.add(node.name)
                case ast.Name(name, ast.Store()) | ast.Attribute(ast.Name("self"), name, ast.Store()):
                    self.defined.add(name)
                case ast.Attribute(owner, name):
                    attributes.append((owner, name))
                case ast.Call(ast.Name("getattr" | "hasattr" | "setattr"), [owner, ast.Constant(name), *_]):
                    self.foreign.add(name)  # of an object whose type the code does not know
                case ast.Subscript(ast.Call(ast.Name("vars"), [owner]), ast.Constant(name)):
                    attributes.append((owner, name))
                case ast.Import(aliases):
                    self.foreign.update(part for alias in aliases for part in alias.name.split("."))
                    modules.update(alias.asname or alias.name.partition(".")[0] for alias in aliases)
                case ast.ImportFrom(str(module), aliases):
                    path = module.split(".")
                    names = self.foreign if path[0] in sys.stdlib_module_names else self.used
                    names.update(path, [alias.name for alias in aliases])
        for owner, name in attributes:
            while isinstance(owner, ast.Attribute):
                owner = owner.value
            (self.foreign if isinstance(owner, ast.Name) and owner.id in modules else self.used).add(name)

    def matching(self, pattern):
        return set(filter(pattern.fullmatch, self.used | self.foreign))

    def internals(self, ours):
        """Types are unknown here, so ``thing._name`` passes if any of our files defines that name."""
        private = self.matching(PRIVATE) - (ours - self.foreign) - DOCUMENTED - OF_TOOZ
        return private | self.matching(HEAP)


@cache
def product():
    paths = [path for package in ("vsync", "dlm", "pytest_dlm") for path in (ROOT / package).rglob("*.py")]
    files = [path.relative_to(ROOT) for path in paths]
    return {str(file): Names((ROOT / file).read_text()) for file in files if file.parts[1] != "testing"}


def test_only_one_module_uses_private_names_of_python():
    ours = set().union(*(names.defined for names in product().values()))
    found = {file: used for file, names in product().items() if (used := names.internals(ours))}
    assert "_getframe" in found.pop(HOME)
    assert not found, f"move these to {HOME}: {found}"


def test_nothing_reads_bytecode_or_hooks_imports():
    assert not {file: used for file, names in product().items() if (used := names.matching(BANNED))}


def test_the_module_lists_the_files_that_read_frames_or_code():
    listed = set(re.findall(r"\b(?:dlm|vsync)/[\w/]+\.py", (ROOT / HOME).read_text()))
    assert {file for file, names in product().items() if names.matching(FRAMES)} - {HOME} == listed


def test_each_internal_has_its_reason_and_its_consequence():
    remarks = re.findall(r"(Why|If it breaks): ", (ROOT / HOME).read_text())
    assert remarks == ["Why", "If it breaks"] * len(cpython.__all__)


@pytest.mark.parametrize(
    "source",
    [
        "import sys as system; system._getframe()",
        "import asyncio; asyncio.events._ours",
        "import threading; vars(threading)['_ours'] = None",
        "from contextlib import _ours",
        "from _signal import signal",
        "getattr(loop, '_ours', None)",
        "self._sslobj.read()",
        "gc.get_referents(token)",
    ],
)
def test_the_search_finds_each_form(source):
    assert Names(source).internals(ours={"_ours"})
