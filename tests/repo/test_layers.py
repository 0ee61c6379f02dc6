"""The order of the packages, checked on the syntax tree: imports run downwards only, those for type hints too."""

from __future__ import annotations

import ast
from collections import Counter
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

#: What each package may import of its own distribution, besides itself. ``base``: the other files at the top.
BASE = "base"
VSYNC = (
    "errors", "helpers", "status", BASE, "formats", "wire", "quorum", "store", "service", "health",
    "ring", "services", "core", "transport", "keystore", "config", "ipc", "client", "replication",
    "management", "runtime", "config_check", "daemon",
    "metrics", "web", "testing", "demo", "install", "setup", "report", "cli",
)  # fmt: skip
MAY_IMPORT = {
    "vsync": {package: set(VSYNC[:place]) for place, package in enumerate(VSYNC)},
    # A node never loads what programs use, and a program never loads the lock table.
    "dlm": {
        "modes": set(),
        "types": {"modes"},
        "errors": {"modes", "types"},
        "arguments": {"modes"},
        "passage": set(),
        "idle_page": set(),
        "restart_limits": set(),
        "keep_secrets": {"arguments"},
        "permits": set(),
        "table": {"modes", "arguments", "passage", "permits"},
        "replication": {"modes", "arguments", "table"},
        "node": {
            "modes",
            "passage",
            "idle_page",
            "restart_limits",
            "keep_secrets",
            "permits",
            "types",
            "arguments",
            "table",
            "replication",
        },
        "plugin": {"node"},
        "session": {
            "modes",
            "idle_page",
            "restart_limits",
            "keep_secrets",
            "permits",
            "types",
            "errors",
            "arguments",
        },
        "recipes": {"modes", "passage", "permits", "types", "errors", "arguments", "session"},
        "client": {"modes", "types", "errors", "arguments", "session", "recipes"},
        "aio": {"modes", "types", "errors", "arguments", "session", "recipes", "client"},
        "tooz_driver": {"types", "errors", "arguments", "session", "recipes", "client"},
        "libdlm": {"modes", "types", "errors", "arguments", "session", "client"},
    },
}
#: These stand on top of everything else, and everything may be imported there.
TOP = {"testing", "cli", "demo"}

#: No socket, clock, randomness, thread, file or process: the same inputs always give the same outputs.
PURE = (
    "vsync.wire", "vsync.quorum", "vsync.store", "vsync.ring", "vsync.services", "vsync.core", "vsync.config.table",
    "vsync.errors", "vsync.types.node_list", "vsync.service", "vsync.types.settings", "vsync.helpers.text", "vsync.types.timing",
    "vsync.types.views", "vsync.types.limits", "vsync.helpers.shapes", "vsync.types.manual_membership", "vsync.monitoring.health",
    "vsync.types.status", "vsync.helpers.lately", "vsync.transport.path_quality", "vsync.transport.path_quality",
    "vsync.transport.udp_pieces", "vsync.helpers.shared_words",
    "vsync.ipc.remote.handshakes", "vsync.types.presets", "vsync.formats",
    "dlm.protocol.idle_page", "dlm.protocol.restart_limits", "dlm.protocol.keep_secrets", "vsync.ipc.remote.lease", "vsync.helpers.arguments",
    "dlm.protocol.passage", "dlm.protocol.permits",
    "dlm.protocol.modes", "dlm.types", "dlm.errors", "dlm.protocol.arguments", "dlm.table", "dlm.table.copies", "dlm.node",
    "vsync.ipc.remote.pace", "dlm.client.session.core.states",
)  # fmt: skip
FORBIDDEN = {
    "asyncio", "io", "multiprocessing", "os", "pathlib", "random", "secrets", "select", "selectors", "signal",
    "socket", "structlog", "subprocess", "tempfile", "threading", "time", "uuid", "zmq",
}  # fmt: skip
FORBIDDEN_CALLS = {"open", "print", "input", "exec", "eval", "id", "hash"}


def package_of(module: str) -> tuple[str, str]:
    """``("dlm", "table")`` for ``dlm.table.grants.lock`` and ``("vsync", "types")`` for ``vsync.types.views``."""
    distribution, _, rest = module.partition(".")
    return distribution, rest.partition(".")[0] or "__init__"


def module_of(path: Path) -> str:
    return ".".join(path.relative_to(ROOT).with_suffix("").parts)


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
        elif isinstance(node, ast.ImportFrom) and node.module in ("vsync", "dlm"):
            names |= {f"{node.module}.{alias.name}" for alias in node.names if is_module(node.module, alias.name)}
        elif isinstance(node, ast.ImportFrom) and node.module:
            names.add(node.module)
    return names


def is_module(distribution: str, name: str) -> bool:
    return (ROOT / distribution / f"{name}.py").exists() or (ROOT / distribution / name).is_dir()


def layer(module: str) -> tuple[str, str]:
    distribution, package = package_of(module)
    return distribution, package if package in MAY_IMPORT.get(distribution, ()) or package in TOP else BASE


def is_pure(module: str) -> bool:
    return any(f"{module}.".startswith(f"{pure}.") for pure in PURE)


FILES = [
    path
    for distribution in ("vsync", "dlm")
    for path in sorted((ROOT / distribution).rglob("*.py"))
    if package_of(module_of(path))[1] not in ("__init__", "__main__")
]
IN_ORDER = [path for path in FILES if layer(module_of(path))[1] in MAY_IMPORT[path.relative_to(ROOT).parts[0]]]
PURE_FILES = [path for path in FILES if is_pure(module_of(path))]


@pytest.mark.parametrize("path", IN_ORDER, ids=module_of)
def test_imports_run_downwards(path: Path) -> None:
    distribution, package = layer(module_of(path))
    allowed = {package, *MAY_IMPORT[distribution][package]}
    ours = {name for name in imported(path) if name.split(".")[0] == distribution}
    upwards = {name for name in ours if layer(name)[1] not in allowed}
    assert not upwards, f"{path} imports {upwards}"


#: The parts of ``dlm.node``. Each imports only those before it.
NODE = (
    "stop_phase", "jobs", "former_waiters", "holders", "locks", "facts", "hold_limits", "failures", "lockspaces",
    "inspection", "operators", "restarts", "memory_guard", "notices", "node", "transitions", "ordered_inputs",
    "departure", "announcements", "requests", "service",
)  # fmt: skip


def test_the_parts_of_the_lock_service_import_downwards() -> None:
    for path in (ROOT / "dlm/node").rglob("[a-z]*.py"):
        own = module_of(path).split(".")[2]
        parts = {name.split(".")[2] for name in imported(path) if name.startswith("dlm.node.")}
        for_types_only = {"node"} if own == "notices" else set()
        assert parts <= set(NODE[: NODE.index(own) + 1]) | for_types_only, path


def test_a_folder_can_be_read_at_a_glance() -> None:
    sizes = Counter(str(path.parent.relative_to(ROOT)) for path in FILES if path.name != "__init__.py")
    assert not {folder: size for folder, size in sizes.items() if size > 20}
    assert len([path for path in (ROOT / "vsync").iterdir() if path.is_file()]) <= 14


def test_the_ring_has_no_import_cycle() -> None:
    """Not for type hints either: the phases know the state they share, not the engine that calls them."""
    modules = {module_of(path): path for path in FILES if layer(module_of(path)) == ("vsync", "ring")}
    graph = {
        name: {f"{module}.{part}" for module in imported(path) for part in names_of(path, module)} & modules.keys()
        | imported(path) & modules.keys()
        for name, path in modules.items()
        if path.name != "__init__.py"
    }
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
    folders = {path.name for path in (ROOT / "dlm").iterdir() if (path / "__init__.py").exists()}
    assert folders <= MAY_IMPORT["dlm"].keys() | TOP
    folders = {path.name for path in (ROOT / "vsync").iterdir() if (path / "__init__.py").exists()}
    assert folders <= MAY_IMPORT["vsync"].keys()
    assert len(PURE_FILES) > 100
    assert imported(ROOT / "vsync/helpers/clock.py") & FORBIDDEN


def test_no_circle_of_imports_in_the_library_has_more_than_three_files() -> None:
    """Imports for types count. A file that is in a larger circle cannot be understood without all the others."""
    paths = {module_of(path): path for path in FILES if package_of(module_of(path)) == ("dlm", "session")}

    def used(path: Path) -> set[str]:
        froms = [node for node in nodes_of(path) if isinstance(node, ast.ImportFrom)]
        return paths.keys() & {
            *imported(path),
            *(f"{node.module}.{one.name}" for node in froms for one in node.names),
        }

    reached = {module: used(path) for module, path in paths.items()}
    for between in paths:
        for others in reached.values():
            others |= reached[between] if between in others else set()
    circles = {frozenset(other for other in reached[module] if module in reached[other]) for module in paths}
    assert not [sorted(circle) for circle in circles if len(circle) > 3]
    assert reached["dlm.client.session.core.states"] == set()
