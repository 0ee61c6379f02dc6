"""What ``api.json`` of a release has beyond its ``surface.json``: nothing of that is missing either."""

from __future__ import annotations

import inspect
import json
import pkgutil
import re
import tomllib
from importlib import metadata
from pathlib import Path
from typing import Any

import pytest

from tests.monitoring.stage import becomes, exporter, get
from tests.released.cluster import RELEASES, Cluster, last_release, later_releases


@pytest.fixture(scope="module")
def api(release: Path) -> dict[str, Any]:
    return json.loads((release / "api.json").read_text())


@later_releases
def test_errors_keep_their_bases_and_tuples_their_fields(api: dict[str, Any]) -> None:
    for name, known in api["names"].items():
        if known["kind"] == "class":
            thing = pkgutil.resolve_name(name)
            assert set(known.get("bases", ())) <= {base.__name__ for base in thing.__mro__}, name
            if "tuple" in known:
                assert list(thing._fields) == known["tuple"], name


@later_releases
def test_every_entry_point_is_there(api: dict[str, Any]) -> None:
    now = {f"{point.group}:{point.name}" for point in metadata.distribution("vsync").entry_points}
    assert set(api["entry_points"]["vsync"]) <= now


@later_releases
def test_the_configuration_with_every_key_lacks_none(release: Path, api: dict[str, Any]) -> None:
    """``test_surface.py`` gives that file to a daemon, also with ``previous_key`` in place of ``next_key``."""
    config = tomllib.loads((release / "every-key.toml").read_text())
    config["cluster"]["previous_key"] = config["cluster"]["next_key"]
    tables = {name: [table] for name, table in config.items()} | {
        "(top)": [config],
        "nodes": config["nodes"],
        "group.x": config["group"].values(),
        "dlm.fencing.b": config["dlm"]["fencing"].values(),
        "dlm.lockspace.x": config["dlm"]["lockspace"].values(),
    }
    for name, keys in api["configuration"].items():
        assert set(keys) <= set().union(*tables[name]), name


@last_release
@pytest.mark.live
@pytest.mark.long
def test_every_metric_of_every_release_has_its_type_and_labels(mixed: Cluster) -> None:
    listed = [json.loads((each / "api.json").read_text())["metrics"] for each in RELEASES[1:]]
    promised = {(name, part) for metrics in listed for name, parts in metrics.items() for part in parts}

    def missing(text: str) -> list[tuple[str, str]]:
        found = {(name, f"type={kind}") for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", text, re.MULTILINE)}
        for name, labels in re.findall(r"^(\w+)\{(.*)\} ", text, re.MULTILINE):
            found |= {(name, label) for label in re.findall(r'(\w+)="', labels)}
        return sorted(promised - found)

    with exporter(mixed.url("b"), jobs=["nightly"]) as port:
        becomes(lambda: get(port, "/readyz"), (200, "ok\n"))
        becomes(lambda: missing(get(port, "/metrics")[1]), [])  # a link has no round trip before its first ping


@later_releases
def test_every_function_is_there_and_is_awaited_as_before(api: dict[str, Any]) -> None:
    """This includes special methods, and classes such as ``Service`` that are outside the main modules."""
    for name, known in api["names"].items():
        if known["kind"] in ("function", "async"):
            parent, _, attribute = name.rpartition(".")  # a module may have the same name as the function
            function = getattr(pkgutil.resolve_name(parent), attribute)
            assert callable(function), name
            assert inspect.iscoroutinefunction(function) == (known["kind"] == "async"), name
