"""Wheel, sdist and a git URL, each as a user installs it."""

import re
import shutil
import sys

import pytest

import dlm
from tests.frameworks.pages import ROOT
from tests.packages.support import (
    COMPOSE_FILE,
    CONTAINERFILE,
    DEBIAN_VERSION,
    MANIFEST,
    PACKAGES,
    PLAIN,
    STEM,
    VERSION,
    attempt,
    files_below,
    import_every_module,
    run,
    run_demo,
    run_init_and_join,
)
from tests.released.cluster import LAST

PIP = (sys.executable, "-m", "pip", "-q")


def installed(what, venv, offline, over=None):
    """Return the program ``vsync`` of a new virtual environment without pip. ``over``: a wheel to upgrade from."""
    run(sys.executable, "-m", "venv", "--without-pip", venv)
    for each in filter(None, (over, what)):
        run(*PIP, "--python", venv / "bin/python", "install", "-U", "--no-compile", each, env=PLAIN | offline)
    for program in ("vsync", "vsyncd", "dlm"):
        assert run(venv / "bin" / program, "--version").split()[-1] == VERSION
    for package in PACKAGES:
        assert files_below(next(venv.glob(f"lib/*/site-packages/{package}"))) == files_below(ROOT / package)
    assert files_below(venv / "share/vsync/monitoring") == files_below(ROOT / "configs/monitoring")
    assert list(venv.glob(f"lib/*/site-packages/{STEM}.dist-info/licenses/LICENSE"))
    import_every_module(venv / "bin/python")
    return venv / "bin/vsync"


def test_all_packages_have_one_version():
    assert dlm.__version__ == VERSION
    assert (ROOT / "configs/debian/changelog").read_text().startswith(f"vsync ({DEBIAN_VERSION})")
    pages = ROOT / "docs/packages.md", ROOT / "docs/getting-started.md"
    for path in (*MANIFEST.parent.glob("*.yaml"), COMPOSE_FILE, ROOT / CONTAINERFILE, *pages):
        named = re.findall(r"vsync(?:_dlm)?([-:_]\d+\.\d+\.\d+(?:[.~]dev\d+)?)", path.read_text())
        assert named, path
        assert set(named) <= {f"-{VERSION}", f":{VERSION}", f"_{DEBIAN_VERSION}"}, path


def test_the_containerfile_copies_each_package():
    assert set(re.findall(r"(?m)^COPY (\w+) \1$", (ROOT / CONTAINERFILE).read_text())) == set(PACKAGES)


@pytest.fixture(scope="module")
def wheel(sdist, offline):
    run(*PIP, "wheel", "--no-deps", "--no-cache-dir", "-w", sdist.parent, sdist, env=PLAIN | offline)
    return sdist.with_name(f"{STEM}-py3-none-any.whl")


@pytest.mark.timing
@pytest.mark.long
@pytest.mark.live
def test_the_wheel_alone_runs_the_demo(wheel, offline, tmp_path):
    program = installed(wheel, tmp_path / "venv", offline)
    run_demo(program)
    run_init_and_join(program)
    run(program, "install", "--root", tmp_path / "root")  # this imports every command
    assert "prometheus_client" in attempt(program, "metrics", "--url", tmp_path / "socket").stderr


@pytest.mark.timing
@pytest.mark.long
@pytest.mark.live
def test_pip_upgrades_the_last_release_and_the_demo_runs(wheel, offline, tmp_path):
    (released,) = LAST.glob("*.whl")
    run_demo(installed(wheel, tmp_path / "venv", offline, over=released))


@pytest.mark.timing
@pytest.mark.long
@pytest.mark.live
def test_a_git_url_runs_the_demo(source, offline, tool, tmp_path):
    repository = shutil.copytree(source, tmp_path / "repository", ignore=shutil.ignore_patterns("PKG-INFO"))
    for words in ("init -q", "add .", "-c user.name=test -c user.email=test@example.org commit -qm all"):
        run(tool("git"), *words.split(), cwd=repository)
    program = installed(f"vsync-dlm[metrics] @ git+file://localhost{repository}", tmp_path / "venv", offline)
    shutil.rmtree(repository)
    run(program.with_name("python"), "-c", "import vsync.metrics.server")
    run_demo(program)
    run_init_and_join(program)


@pytest.mark.long
def test_the_sdist_is_the_same_with_keys_and_notes_in_the_tree(sdist, source, tmp_path):
    tree = shutil.copytree(source, tmp_path / "tree", ignore=shutil.ignore_patterns("PKG-INFO"))
    for name in ("cluster.key", "configs/cluster.key", "configs/kubernetes/cluster.key", "notes.md"):
        (tree / name).write_text("private")
    run(sys.executable, "-m", "hatchling", "build", "-t", "sdist", cwd=tree)
    assert run("tar", "-tf", tree / "dist" / sdist.name) == run("tar", "-tf", sdist)
