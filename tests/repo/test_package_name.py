"""On PyPI, the name of this package belongs to an unrelated project, so nothing may advise installing by name."""

import re
import tomllib

import pytest

from tests.repo.pages import ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
WARNING = r"on PyPI, (the name )?`vsync` belongs to an unrelated project"
#: One of our names, but not as part of a path or a file name, and without ``@ URL``.
_BARE = r"(?<![\w./:@$-])(?:vsync|dlm|pytest[-_]dlm)(?:\[[\w, -]*\])?(?![\w/:\[-]|\.\w|\s*@)"
_INSTALLER = r"(?<!\w)(?:(?:pip[\d.x]*|pipenv|uv|poetry|pdm|rye|pixi|conda|\w*mamba)\b[^\n`;&|#]*? "
_INSTALLER += r"(?:install|add|upgrade|update|inject|download)|pipx run|uv tool run|uvx|--with|--from)"
BY_NAME = [
    rf"{_INSTALLER}(?:\s*\\\n)?(?: (?:\\\n|[^\n`;&|#])*?)?{_BARE}",
    r"(?<![\w./-])vsync\[[\w, -]+\](?!\s*@)",  # an extra
    r"(?<![\w./-])vsync ?(?:[=~<>!]=|[<>]) ?\d",  # a requirement with a version
    r"dependencies *= *\[[^]]*[\"']vsync[\"']",
    r"\bpip:\s+(?:\w+:.*\s+)*?name:[\s\[\"'-]*vsync\b",  # the module of Ansible
    r"(?i)(?<!\[)\b(?:install|upgrade) vsync\b(?![./_-]\w)(?!.*\bclone\b)",  # a message, but not a link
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
        'pip install "vsync[metrics] @ git+file://localhost$PWD"',
        "[Install vsync](getting-started.md#1-install)",
    ],
)
def test_a_path_or_a_url_is_accepted(text):
    assert advice_by_name(text) == []


@pytest.mark.parametrize(
    "page", ["README.md", "CHANGELOG.md", "docs/getting-started.md", "docs/packages.md", "docs/operating.md", None]
)
def test_the_pages_on_installation_and_the_description_warn(page):
    text = (ROOT / page).read_text() if page else PROJECT["readme"]["text"]
    assert re.search(WARNING, " ".join(text.split()), re.IGNORECASE)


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
