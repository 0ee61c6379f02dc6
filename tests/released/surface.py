"""What programs, scripts and people can name of a release: Python names, commands, flags, fields of ``--json``.

``python -m tests.released.surface FOLDER > surface.json`` writes it down; ``FOLDER`` has the cluster that answers.
Public are the names that the API reference lists. Releases before 0.3.0 had no such reference, so they promised the
names in ``__all__`` of ``MODULES``, with all their members that do not begin with ``_``.
"""

from __future__ import annotations

import contextlib
import importlib
import inspect
import io
import json
import logging
import os
import pkgutil
import re
import runpy
import subprocess
import sys
import threading
import warnings
from collections.abc import Iterator, Mapping
from enum import Enum
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any
from unittest import mock

import dlm
import vsync
from docs.tools import api
from tests.released.cluster import NAMES, Cluster, Package
from tests.waiting import until

#: Those that the documentation imports from, and those where classes that it tells of are at home.
MODULES = (
    "vsync", "vsync.testing",
    "dlm", "dlm.aio", "dlm.recipes", "dlm.testing", "dlm.testing.calls", "dlm.testing.linear",
)  # fmt: skip
#: ``python -m`` of the documentation.
RUNNABLE = (
    "vsync.testing", "vsync.testing.mutants", "vsync.bench.accelerated", "vsync.bench.costs",
    "dlm.testing", "dlm.testing.mutants", "dlm.testing.soak", "dlm.testing.storm",
    "dlm.bench.checkouts", "dlm.bench.failover", "dlm.bench.scale", "dlm.bench.simulated.sickness_matrix",
    "dlm.bench.compare", "dlm.bench.fleet", "vsync", "dlm", "vsync.daemon",
)  # fmt: skip
#: Classes of which programs make objects; those of all others come from the package.
CONSTRUCTED = {
    "vsync.ClusterConfig", "vsync.Node", "vsync.Peer", "vsync.Timing", "vsync.TransportConfig",
    "vsync.testing.SimCluster",
    "dlm.AsyncClient", "dlm.Client", "dlm.FencedResource", "dlm.Lksb", "dlm.Lockspace", "dlm.testing.calls.Note",
}  # fmt: skip
OURS = ("vsync", "dlm")


def documented_names() -> dict[str, str]:
    """Return every name of the API reference: parameters of callables, values of enumerations, else its kind."""
    found: dict[str, str] = {}
    for path, thing in api.PUBLIC.items():
        if not inspect.isclass(thing):
            found[path] = parameters(thing) if callable(thing) else type(thing).__name__
            continue
        found[path] = parameters(thing) if api.is_constructed(path) else "class"
        package, _, name = path.rpartition(".")
        for member in sorted(api.members(sys.modules[package], name)):
            found[f"{path}.{member}"] = describe_member(thing, member)
    return found


def exported_names() -> dict[str, str]:
    """Return the same for the names that releases before 0.3.0 promised, which include internal ones."""
    found: dict[str, str] = {}
    for module in map(importlib.import_module, MODULES):
        for name in module.__all__:
            thing = getattr(module, name)
            path = f"{module.__name__}.{name}"
            if not inspect.isclass(thing):
                found[path] = parameters(thing) if callable(thing) else type(thing).__name__
                continue
            found[path] = parameters(thing) if path in CONSTRUCTED else "class"
            for member, value in members(thing):
                found[f"{path}.{member}"] = value
    return found


def members(thing: type) -> Iterator[tuple[str, str]]:
    """What a class of ours has, inherited from others of ours, too."""
    homes = [home for home in thing.__mro__ if home.__module__.partition(".")[0] in OURS]
    listed = {name for home in homes for name in (*vars(home), *getattr(home, "__annotations__", ()))}
    for name in sorted(name for name in listed if not name.startswith("_")):
        yield name, describe_member(thing, name)


def describe_member(thing: type, name: str) -> str:
    value = inspect.getattr_static(thing, name, None)
    if issubclass(thing, Enum) and isinstance(value, thing):
        return repr(value.value)
    if inspect.isroutine(value) or isinstance(value, (classmethod, staticmethod)):
        return parameters(getattr(thing, name))
    return "attribute"


def parameters(thing: Any) -> str:
    """Those of something that can be called, as Python writes them, with ``...`` for every default."""
    signature = inspect.signature(thing)
    plain = [
        each.replace(annotation=each.empty, default=each.empty if each.default is each.empty else ...)
        for each in signature.parameters.values()
    ]
    return str(signature.replace(parameters=plain, return_annotation=signature.empty)).replace("Ellipsis", "...")


def misses(before: str, now: str) -> str:
    """Why a call that was right with the parameters ``before`` is wrong ``now``; empty if none is."""
    if not now.startswith("("):
        return f"is {now} now"
    former, present = (inspect.signature(eval(f"lambda {text[1:-1]}: 0")).parameters for text in (before, now))
    places = {name: place for place, name in enumerate(present)}
    for place, (name, parameter) in enumerate(former.items()):
        if name not in present:
            return f"has no {name} any more"
        new = present[name]
        if parameter.default is ... and new.default is not ...:
            return f"cannot do without {name} any more"
        freed = (parameter.kind, new.kind) == (new.KEYWORD_ONLY, new.POSITIONAL_OR_KEYWORD)
        if new.kind != parameter.kind and not freed:
            return f"takes {name} in another way"
        if parameter.kind <= parameter.POSITIONAL_OR_KEYWORD and places[name] != place:
            return f"takes {name} in another place"
    several = inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD
    added = [new for name, new in present.items() if name not in former and new.kind not in several]
    needed = [new.name for new in added if new.default is new.empty]
    return f"cannot do without {', '.join(needed)}" if needed else ""


def run(program: str, *words: str, url: str = "") -> tuple[int, str]:
    """Run a program, or ``-m MODULE``, in this process, and say yes to it: its exit code, and what it prints."""
    if program == "dlm" and "run" in words and "--help" not in words:  # it takes over the signals of its process
        command, env = [sys.executable, "-m", program, *words], {**os.environ, "VSYNC_URL": url}
        done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
        sys.stderr.write(done.stderr)
        return done.returncode, done.stdout
    out, code = io.StringIO(), 0
    with (
        contextlib.redirect_stdout(out),
        mock.patch.object(sys, "argv", [program, *words]),
        mock.patch.object(sys, "stdin", io.StringIO("y\n")),
        mock.patch.dict(os.environ, {"COLUMNS": "200", "VSYNC_URL": url}),
        warnings.catch_warnings(action="ignore"),  # runpy: the module has been imported before
    ):
        try:
            if program.startswith("-m "):
                runpy.run_module(program.removeprefix("-m "), run_name="__main__")
            else:
                (entry,) = entry_points(group="console_scripts", name=program)
                code = entry.load()()
        except SystemExit as end:
            code = end.code
    return code or 0, out.getvalue()


def said(program: str, *words: str, url: str = "") -> str:
    """What a program prints."""
    return run(program, *words, url=url)[1]


def commands() -> dict[str, list[str]]:
    """Flags of every program, command and subcommand; and what it takes without a flag, in order."""
    found: dict[str, list[str]] = {}
    programs = [["vsync"], ["dlm"], ["vsyncd"], *([f"-m {module}"] for module in RUNNABLE)]
    while programs:
        words = programs.pop()
        text = said(*words, "--help")
        flags = re.findall(r"(?<![\w-])--?[a-zA-Z][\w-]*", "\n".join(re.findall(r"^ +(-.*?)(?:  |$)", text, re.M)))
        assert flags, f"{words} has no help: {text}"
        usage = re.match(r"Usage: [^A-Z]*\[OPTIONS\] (.*)", text)
        found[" ".join(words)] = [*re.findall(r"[A-Z]+", usage[1] if usage else ""), *sorted(set(flags))]
        listed = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
        if words[0] in ("vsync", "dlm"):
            programs += [[*words, name] for name in re.findall(r"^  ([a-z][\w-]*)", listed, re.M)]
    return found


def loggers() -> dict[str, str]:
    """The names by which a program can set what is logged."""
    for package in map(importlib.import_module, OURS):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not module.name.endswith("__main__"):
                with contextlib.suppress(ImportError):  # of what only some measurements need
                    importlib.import_module(module.name)
    made = logging.root.manager.loggerDict
    return {name: "logger" for name in sorted(made) if name.partition(".")[0] in OURS}


def answers(cluster: Cluster) -> dict[str, list[str]]:
    """Fields of what the commands print with ``--json``, from a cluster with a bit of everything."""
    found = {}
    url = cluster.url("a")
    with vsync.connect(url) as session, session.join("prices"), dlm.connect(url) as locks:
        held = locks.acquire("plan")
        with dlm.connect(cluster.url("b")) as other:
            waiter = threading.Thread(target=lambda: other.acquire("plan").release(wait=True))
            waiter.start()
            until(lambda: locks.show("plan").waiters, "the request of another node")
            for words in (
                "vsync status", "vsync members", "vsync groups", "vsync nodes", "vsync nodes ls", "vsync version",
                "vsync record dump", "dlm ls", "dlm show plan", "dlm show --why plan", "dlm history plan",
                "dlm space ls", "dlm failures", "dlm fences", "dlm ls --waiting", "vsync config show",
                "vsync config diff", "vsync keys show", "vsync drain --undo",
            ):  # fmt: skip
                found[words] = sorted(fields(json.loads(said(*words.split(), "--json", url=url))))
            held.release()
            waiter.join()
        with contextlib.suppress(dlm.LockLost), locks.lock("broken"):
            found["dlm break"] = sorted(fields(json.loads(said("dlm", "break", "broken", "--json", url=url))))
    return found


def fields(value: Any, path: str = "") -> set[str]:
    """Every key with its path, also of what is in lists. Numbers for keys, and ``counters``, are what there was."""
    if isinstance(value, list):
        return set().union(*(fields(each, f"{path}[]") for each in value))
    if not isinstance(value, dict) or path.endswith("counters"):
        return set()
    named = {f"{path}.{key}": each for key, each in value.items() if not key.isdigit()}
    return set(named).union(*(fields(each, key) for key, each in named.items()))


def main(folder: Path) -> None:
    package = Package.from_environment()
    with Cluster(folder, states=False) as cluster:
        for name in NAMES:
            cluster.start(name, package)
        cluster.together()
        found = {
            "names": documented_names(),
            "commands": commands(),
            "loggers": loggers(),
            "answers": answers(cluster),
        }
    parts = (f'"{part}": {{\n{json_lines(entries)}\n}}' for part, entries in found.items())
    print("{" + ",\n".join(parts) + "}")


def json_lines(entries: Mapping[str, Any]) -> str:
    """Return the members of a JSON object, one per line."""
    return ",\n".join(f"{json.dumps(name)}: {json.dumps(value)}" for name, value in entries.items())


if __name__ == "__main__":
    main(Path(sys.argv[1]))
