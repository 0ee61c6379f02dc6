"""The distribution is ``vsync-dlm``, and was ``vsync`` until 0.6.0.

It is published under neither name, and on PyPI ``vsync`` is an unrelated project, so nothing may advise
installing by name.
"""

import re
import tomllib
import zipfile
from importlib.metadata import PathDistribution

import pytest

from tests.released.cluster import LAST
from tests.repo.pages import ROOT
from vsync.config.plugins import DISTRIBUTION

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
_NAME = r"vsync(?:[-_]dlm)?"
#: One of our names, but not as part of a path or a file name, and without ``@ URL``.
_BARE = rf"(?<![\w./:@$-])(?:{_NAME}|dlm|pytest[-_]dlm)(?:\[[\w, -]*\])?(?![\w/:\[-]|\.\w|\s*@)"
_INSTALLER = r"(?<!\w)(?:(?:pip[\d.x]*|pipenv|uv|poetry|pdm|rye|pixi|conda|\w*mamba)\b[^\n`;&|#]*? "
_INSTALLER += r"(?:install|add|upgrade|update|inject|download)|pipx run|uv tool run|uvx|--with|--from)"
BY_NAME = [
    rf"{_INSTALLER}(?:\s*\\\n)?(?: (?:\\\n|[^\n`;&|#])*?)?{_BARE}",
    rf"(?<![\w./-]){_NAME}\[[\w, -]+\](?!\s*@)",  # an extra
    rf"(?<![\w./-]){_NAME} ?(?:[=~<>!]=|[<>]) ?\d",  # a requirement with a version
    rf"dependencies *= *\[[^]]*[\"']{_NAME}[\"']",
    r"\bpip:\s+(?:\w+:.*\s+)*?name:[\s\[\"'-]*vsync\b",  # the module of Ansible
    rf"(?i)(?<!\[)\b(?:install|upgrade) {_NAME}\b(?![./_-]\w)(?!.*\bclone\b)",  # a message, but not a link
    r"(?<![\w./-])vsync(?:\[[\w, -]*\])? ?@ ?(?:git\+|https?:|file:)",  # a URL under the previous name
]


def advice_by_name(text):
    return [found[0] for pattern in BY_NAME for found in re.finditer(pattern, text)]


def files():
    """Yield everything that users or their tools read."""
    yield from ROOT.glob("*.md")
    for directory in ("vsync", "dlm", "pytest_dlm", "configs", "docs", ".ci", ".github"):
        paths = (ROOT / directory).rglob("*")
        yield from (path for path in paths if path.is_file() and path.suffix not in (".pyc", ".png"))


def test_nothing_advises_installing_by_name():
    texts = {str(path.relative_to(ROOT)): path.read_text(errors="replace") for path in files()}
    texts["the description"] = PROJECT["readme"]["text"]
    assert len(texts) > 500
    assert {name: found for name, text in texts.items() if (found := advice_by_name(text))} == {}
    requirements = [
        text for name, text in texts.items() if re.search(r"(requirements|constraints).*\.(txt|in)$", name)
    ]
    assert [text for text in requirements if re.search(rf"(?m)^{_BARE}", text)] == []


@pytest.mark.parametrize(
    "text",
    [
        "pip install vsync",
        "Run `pip3 install -U vsync`.",
        "python -m pip install --upgrade redis 'vsync[peers]'",
        "RUN /opt/vsync/bin/pip install --no-cache-dir \\\n    vsync",
        "pip install dlm",
        "pip install vsync-dlm",
        "pip uninstall -y vsync && pip install -U vsync_dlm",
        "uv pip install 'vsync-dlm[metrics]'",
        "it needs the extra, vsync-dlm[metrics]",
        "vsync-dlm>=0.7",
        'dependencies = ["vsync-dlm"]',
        "install vsync-dlm again",
        'pip install "vsync[metrics] @ git+file://localhost$PWD"',
        "pipx install vsync",
        "pipx run vsync demo",
        "uv add vsync",
        "uv tool upgrade vsync",
        "uvx vsync demo",
        "uv run --with vsync app.py",
        "poetry add vsync",
        "it needs the extra, vsync[metrics]",
        "vsync>=0.6",
        'dependencies = ["flask", "vsync"]',
        "- ansible.builtin.pip:\n    virtualenv: /opt/vsync\n    name: vsync",
        "upgrade vsync in the program's environment",
    ],
)
def test_such_advice_is_found(text):
    assert advice_by_name(text)


@pytest.mark.parametrize(
    "text",
    [
        "/opt/vsync/bin/pip install -q . && vsync install",
        "pip install '.[metrics]'",
        "pip install dist/vsync-0.6.0-py3-none-any.whl",
        "pip install vsync_dlm-0.7.0-py3-none-any.whl",
        "pip uninstall -y vsync vsync-dlm && pip install .",
        "uv pip uninstall vsync",
        'pip install "vsync-dlm[metrics] @ git+file://localhost$PWD"',
        "[Install vsync](getting-started.md#1-install)",
    ],
)
def test_a_path_or_a_url_is_accepted(text):
    assert advice_by_name(text) == []


def test_only_the_readme_warns_of_pypi():
    texts = {str(path.relative_to(ROOT)): path.read_text(errors="replace") for path in files()}
    texts["the description"] = PROJECT["readme"]["text"]
    warning = re.compile(r"PyPI[^.]*\bunrelated")
    counts = {name: count for name, text in texts.items() if (count := len(warning.findall(text)))}
    assert counts == {"README.md": 1}


def test_the_code_and_the_extras_use_the_name_of_the_distribution():
    assert PROJECT["name"] == DISTRIBUTION == "vsync-dlm"
    required = [each for extra in PROJECT["optional-dependencies"].values() for each in extra]
    assert {each.partition("[")[0] for each in required if re.match(_BARE, each)} == {DISTRIBUTION}


def test_the_built_package_does_not_require_its_own_name():
    """Extras include each other by that name, which the build must replace with their contents."""
    core = pytest.importorskip(
        "hatchling.metadata.core", reason="hatchling is not installed: pip install -e '.[test]'"
    )
    from hatchling.metadata.spec import get_core_metadata_constructors
    from hatchling.plugin.manager import PluginManager

    metadata = get_core_metadata_constructors()["2.1"](core.ProjectMetadata(str(ROOT), PluginManager()))
    required = re.findall(r"(?m)^Requires-Dist: (.*)", metadata)
    assert "prometheus-client>=0.17; extra == 'dev'" in required
    assert [line for line in required if re.match(_BARE, line)] == []


@pytest.fixture
def released():
    """The wheel of the last release. Its files remain on disk if a user installs ours without uninstalling it."""
    with zipfile.ZipFile(*LAST.glob("*.whl")) as archive:
        yield archive


def test_no_package_of_the_last_release_hides_a_module(released):
    """Python prefers a stale ``name/__init__.py`` to ``name.py``, so such a module must remain a package."""
    packages = [name.removesuffix("/__init__.py") for name in released.namelist() if name.endswith("/__init__.py")]
    assert "dlm/aio" in packages
    assert [name for name in packages if (ROOT / f"{name}.py").exists()] == []


@pytest.mark.parametrize("group", ["pytest11", "tooz.backends"])
def test_the_entry_points_that_others_load_equal_those_of_the_last_release(released, group):
    """With both distributions installed, these programs find each entry point twice, and may load either."""
    (directory,) = (path for path in zipfile.Path(released).iterdir() if path.name.endswith(".dist-info"))
    points = PathDistribution(directory).entry_points.select(group=group)
    assert {point.name: point.value for point in points} == PROJECT["entry-points"][group]
