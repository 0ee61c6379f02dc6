"""The order of the packages, checked on the syntax tree: imports run downwards only, those for type hints too."""

from __future__ import annotations

import ast
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

#: The layers of each distribution, from the bottom. A module belongs to the longest name that contains it.
VSYNC = (
    "errors", "helpers", "types", "formats", "wire", "quorum", "store", "service", "monitoring.health", "ring",
    "services", "core", "transport", "cluster.lifecycle", "cluster.keystore", "config", "ipc", "flows", "client",
    "replicas", "cluster.management", "backup", "runtime", "cluster.seeds", "runtime.node", "runtime.config_check",
    "daemon", "testing", "monitoring", "recovery", "cluster.install", "cluster.setup", "cluster", "cli",
)  # fmt: skip
#: A node never loads what programs use, and a program never loads the lock table.
DLM_NODE = ("protocol", "types", "table", "table.copies", "node", "monitoring", "plugin")
DLM_CLIENT = (
    "protocol", "types", "errors", "client.session", "recipes", "client", "client.aio", "aio", "libdlm",
    "tooz_driver",
)  # fmt: skip
DLM_TOP = ("testing", "cli")


def below(*orders: tuple[str, ...]) -> dict[str, set[str]]:
    return {name: set(order[:place]) for order in orders for place, name in enumerate(order)}


#: What each layer may import of its own distribution, besides itself.
MAY_IMPORT = {"vsync": below(VSYNC), "dlm": below((*DLM_NODE, *DLM_CLIENT, *DLM_TOP), DLM_NODE, DLM_CLIENT)}

#: No socket, clock, randomness, thread, file or process: the same inputs always give the same outputs.
PURE = (
    "vsync.errors", "vsync.types", "vsync.formats", "vsync.wire", "vsync.quorum", "vsync.store", "vsync.service",
    "vsync.ring", "vsync.services", "vsync.core", "vsync.config.table", "vsync.cluster.lifecycle",
    "vsync.monitoring.health", "vsync.helpers.text", "vsync.helpers.shapes", "vsync.helpers.lately",
    "vsync.helpers.shared_words", "vsync.helpers.arguments", "vsync.transport.path_quality",
    "vsync.transport.node_facts", "vsync.transport.link_monitor",
    "vsync.transport.udp_pieces", "vsync.ipc.remote.handshakes", "vsync.ipc.remote.lease", "vsync.ipc.remote.pace",
    "dlm.protocol", "dlm.types", "dlm.errors", "dlm.table", "dlm.node", "dlm.client.session.core.states",
)  # fmt: skip
FORBIDDEN = {
    "asyncio", "io", "multiprocessing", "os", "pathlib", "random", "secrets", "select", "selectors", "signal",
    "socket", "structlog", "subprocess", "tempfile", "threading", "time", "uuid", "zmq",
}  # fmt: skip
FORBIDDEN_CALLS = {"open", "print", "input", "exec", "eval", "id", "hash"}


def module_of(path: Path) -> str:
    return ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


@cache
def nodes_of(path: Path) -> tuple[ast.AST, ...]:
    """The imports and calls of a file."""
    wanted = (ast.Import, ast.ImportFrom, ast.Call)
    return tuple(node for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, wanted))


def imported(path: Path) -> set[str]:
    """Every module a file imports, by its full name."""
    names: set[str] = set()
    for node in nodes_of(path):
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            full_names = (f"{node.module}.{alias.name}" for alias in node.names)
            names |= {name if name in MODULES else node.module for name in full_names}
    return names


def layer(module: str) -> tuple[str, str]:
    """The layer of a distribution's own ``__init__.py`` is empty."""
    distribution, _, rest = module.partition(".")
    containing = (name for name in MAY_IMPORT.get(distribution, ()) if f"{rest}.".startswith(f"{name}."))
    return distribution, max(containing, key=len, default="")


def is_pure(module: str) -> bool:
    return any(f"{module}.".startswith(f"{pure}.") for pure in PURE)


#: Without the two files at the top of each distribution, which only export names and start the command.
FILES = [
    path
    for distribution in MAY_IMPORT
    for path in sorted((ROOT / distribution).rglob("*.py"))
    if path.parent.parent != ROOT or not path.name.startswith("__")
]
MODULES = {module_of(path): path for path in FILES}
PURE_FILES = [path for path in FILES if is_pure(module_of(path))]


@pytest.mark.parametrize("path", FILES, ids=module_of)
def test_imports_run_downwards(path: Path) -> None:
    distribution, package = layer(module_of(path))
    allowed = {package, *MAY_IMPORT[distribution][package]}
    ours = {name for name in imported(path) if name.startswith(f"{distribution}.")}
    upwards = {name for name in ours if layer(name)[1] not in allowed}
    assert not upwards, f"{path} imports {upwards}"


#: The parts of ``dlm.node``. Each imports only those before it.
NODE = (
    "stop_phase", "jobs", "holders", "locks", "facts", "hold_limits", "failures", "lockspaces",
    "inspection", "observing", "operators", "restarts", "memory_guard", "notices", "node", "transitions",
    "ordered_inputs", "departure", "requests", "service",
)  # fmt: skip


def test_the_parts_of_the_lock_service_import_downwards() -> None:
    for path in (ROOT / "dlm/node").rglob("[a-z]*.py"):
        own = module_of(path).split(".")[2]
        parts = {name.split(".")[2] for name in imported(path) if name.startswith("dlm.node.")}
        for_types_only = {"node"} if own == "notices" else set()
        assert parts <= set(NODE[: NODE.index(own) + 1]) | for_types_only, path


def test_the_ring_has_no_import_cycle() -> None:
    """Not for type hints either: the phases know the state they share, not the engine that calls them."""
    ring = {name: path for name, path in MODULES.items() if name.startswith("vsync.ring.")}
    graph = {name: imported(path) & ring.keys() for name, path in ring.items()}
    assert list(TopologicalSorter(graph).static_order())[-1] in ("vsync.ring.engine", "vsync.ring.checkpoint")


def names_of(path: Path, module: str) -> set[str]:
    """What a file imports out of a module: perhaps other modules."""
    found = (node for node in nodes_of(path) if isinstance(node, ast.ImportFrom))
    return {alias.name for node in found if node.module == module for alias in node.names}


def test_the_product_never_imports_the_tests() -> None:
    """The wheel does not have them."""
    paths = [path for package in ("vsync", "dlm", "pytest_dlm") for path in (ROOT / package).rglob("*.py")]
    assert not [path for path in paths if any(name.split(".")[0] == "tests" for name in imported(path))]


def test_vsync_never_imports_dlm() -> None:
    """A lock manager is one service of many; the ring does not know it."""
    for path in sorted((ROOT / "vsync").rglob("*.py")):
        guilty = {name for name in imported(path) if name.split(".")[0] == "dlm"}
        assert not guilty, f"{path} imports {guilty}"


@pytest.mark.parametrize("path", PURE_FILES, ids=module_of)
def test_pure_packages_touch_nothing(path: Path) -> None:
    """That is how a failure replays from a seed. What they import is pure as well."""
    names = imported(path)
    if names_of(path, "vsync.helpers.cpython") == {"sha256"}:  # a pure function, unlike the rest of that module
        names.remove("vsync.helpers.cpython")
    guilty = {name for name in names if name.split(".")[0] in FORBIDDEN}
    assert not guilty, f"{path} imports {guilty}"
    impure = {name for name in names if name.split(".")[0] in MAY_IMPORT and not is_pure(name)}
    assert not impure, f"{path} imports {impure}"
    calls = {
        node.func.id for node in nodes_of(path) if isinstance(node, ast.Call) and isinstance(node.func, ast.Name)
    }
    assert not calls & FORBIDDEN_CALLS, f"{path} calls {calls & FORBIDDEN_CALLS}"


def test_the_rules_bite() -> None:
    """Every package has a place in the order, and what does input and output would not pass as pure."""
    assert not [name for name in MODULES if not layer(name)[1]]
    assert len(PURE_FILES) > 100
    assert imported(ROOT / "vsync/helpers/clock.py") & FORBIDDEN


def test_no_circle_of_imports_has_more_than_three_files() -> None:
    """Imports for types count. A file that is in a larger circle cannot be understood without all the others."""
    reached = {module: imported(path) & MODULES.keys() for module, path in MODULES.items()}
    for between in MODULES:
        for others in reached.values():
            others |= reached[between] if between in others else set()
    circles = {frozenset(other for other in reached[module] if module in reached[other]) for module in MODULES}
    assert not [sorted(circle) for circle in circles if len(circle) > 3]
    assert not [name for name in reached["dlm.client.session.core.states"] if name.startswith("dlm.client")]
