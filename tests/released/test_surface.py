"""Nothing that programs, scripts and configurations of a release name is missing. More is welcome."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path
from typing import Any

import pytest

import dlm
from docs.tools import api
from tests.released import surface
from tests.released.cluster import FIRST, SECOND, THIRD, recent_releases
from tests.repo.pages import MANUAL


@pytest.fixture(scope="module")
def before(release: Path) -> dict[str, Any]:
    """What the release had."""
    return json.loads((release / "surface.json").read_text())


def test_every_name_can_be_used_as_before(release: Path, before: dict[str, Any]) -> None:
    now = surface.exported_names() if release in (FIRST, SECOND, THIRD) else surface.documented_names()
    wrong = {}
    for name, known in before["names"].items():
        if name not in now:
            wrong[name] = "is missing"
        elif known.startswith("("):
            wrong[name] = surface.misses(known, now[name])
        elif known != now[name]:
            wrong[name] = f"was {known}, is {now[name]}"
    assert not {name: what for name, what in wrong.items() if what}


@recent_releases
def test_no_internal_name_is_frozen(release: Path, before: dict[str, Any]) -> None:
    """The reference leaves out special methods such as ``__enter__``, but programs rely on them."""
    frozen = {*before["names"], *json.loads((release / "api.json").read_text())["names"]}
    without_special_methods = {re.sub(r"\.__\w+__$", "", name) for name in frozen}
    assert not without_special_methods - surface.documented_names().keys()
    assert not {part for name in frozen for part in (name, name.rpartition(".")[2])} & api.INTERNAL


def test_the_next_freeze_covers_every_module_that_the_manual_runs() -> None:
    text = "".join(page.read_text() for page in MANUAL)
    modules = set(re.findall(r"python3? -m ((?:vsync|dlm)[\w.]*)", text))
    assert modules
    assert modules <= set(surface.RUNNABLE)


def test_every_command_and_flag_is_there(before: dict[str, Any]) -> None:
    now = surface.commands()
    wrong = {words: sorted(set(known) - set(now.get(words, ()))) for words, known in before["commands"].items()}
    assert not {words: missing for words, missing in wrong.items() if missing}


def test_every_logger_has_its_name(before: dict[str, Any]) -> None:
    driver = (Path(dlm.__file__).parent / "tooz_driver" / "backend.py").read_text()  # its import needs tooz
    assert before["loggers"].keys() <= {*surface.loggers(), *re.findall(r'getLogger\("(.+?)"\)', driver)}


@pytest.mark.parametrize("second_key", ["next_key", "previous_key"])  # a file may have only one of them
def test_every_key_of_the_configuration_is_known(release: Path, tmp_path: Path, second_key: str) -> None:
    """Also those of services: a daemon refuses what it does not know."""
    config = tmp_path / "every-key.toml"
    config.write_text((release / config.name).read_text().replace("next_key", second_key))
    for key in (*release.glob("*.key"), *release.glob("*.keys")):
        Path(shutil.copy(key, tmp_path)).chmod(0o600)
    assert f"{config}: good" in surface.said("vsyncd", "--check-config", "--config", str(config))


@pytest.mark.parametrize(
    ("before", "now", "what"),
    [
        ("(a, b=...)", "(a, b=..., c=...)", ""),
        ("(a, *, b=...)", "(a, b=..., **more)", ""),
        ("(a, b=...)", "(a)", "has no b"),
        ("(a, b=...)", "(a, b)", "without b"),
        ("(a, b)", "(b, a)", "another place"),
        ("(a, b)", "(a, *, b)", "another way"),
        ("(a)", "(a, b)", "without b"),
        ("(a)", "attribute", "is attribute now"),
    ],
)
def test_the_rule_for_parameters(before: str, now: str, what: str) -> None:
    assert what in surface.misses(before, now)
    assert bool(what) == bool(surface.misses(before, now))
