"""The plugin in the project of a user: pytest runs in a process of its own, and finds it by its entry point."""

import re
import subprocess
import sys
from importlib.metadata import entry_points
from pathlib import Path

import pytest

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.long

PAGE = Path(__file__).parents[2] / "docs/pytest.md"


@pytest.fixture
def run(pytester, monkeypatch):
    assert entry_points(group="pytest11", name="pytest_dlm"), "install the package again: pip install -e ."
    monkeypatch.setenv("VSYNC_URL", str(pytester.path / "nobody.sock"))

    def run(text):
        pytester.makepyfile(test_mine=text)
        return pytester.runpytest_subprocess("--strict-markers", "-Werror", "-pno:hypothesispytest", timeout=200)

    return run


@pytest.mark.live
@pytest.mark.timing
def test_the_examples_of_the_page_pass(run):
    pages = PAGE.read_text() + Path(__file__).with_name("programs.md").read_text()
    text = "\n".join(re.findall(r"^```python\n(.*?)^```", pages, re.DOTALL | re.MULTILINE))
    result = run(text)
    result.assert_outcomes(passed=text.count("\ndef test_"))
    assert result.ret == 0


@pytest.mark.live
@pytest.mark.timing
def test_a_module_of_the_project_does_not_replace_one_of_the_daemons(pytester):
    pytester.makepyfile(secrets="PASSWORD = 1", test_mine="def test_it(dlm_daemons): pass")
    command = sys.executable, "-P", "-m", "pytest", "--import-mode=importlib", "-pno:hypothesispytest"
    done = subprocess.run(command, capture_output=True, text=True, timeout=200)
    assert done.returncode == 0, done.stdout


def test_who_uses_no_fixture_imports_nothing(run):
    run("""
        import sys

        def test_it():
            assert "pytest_dlm" in sys.modules
            assert not {"dlm", "vsync", "zmq", "msgpack"} & sys.modules.keys()
    """).assert_outcomes(passed=1)


def test_each_test_has_a_new_cluster_and_leaves_nothing(run):
    run("""
        import gc, os, threading, time
        import dlm, pytest

        pytestmark = pytest.mark.dlm(nodes=2)
        locks, urls, before = dlm.Client(), [], []

        def used():
            gc.collect()
            threads = [each.name for each in threading.enumerate() if not each.name.startswith("Dummy")]
            return len(os.listdir("/proc/self/fd")), threads, os.environ["VSYNC_URL"]

        def test_before():
            before.append(used())

        @pytest.mark.parametrize("size", [2, 2, pytest.param(1, marks=pytest.mark.dlm(nodes=1))])
        def test_it(dlm_cluster, size):
            assert len(dlm_cluster.nodes) == size
            with locks.lock("mine", timeout=30):
                assert dlm_cluster.connect().try_lock("mine") is None
            assert dlm_cluster.connect().try_lock("left")
            urls.append(dlm_cluster.url())
            dlm_cluster.pause("a")

        def test_after():
            global locks
            del locks
            assert not any(os.path.exists(os.path.dirname(url.removeprefix("unix://"))) for url in urls)
            limit = time.monotonic() + 30
            while [used()] != before and time.monotonic() < limit:
                time.sleep(0.05)
            assert [used()] == before
    """).assert_outcomes(passed=5)


def test_failures_and_mistakes_are_explained(run):
    result = run("""
        import pytest

        @pytest.mark.dlm(node=5)
        def test_marker(dlm_cluster): ...

        @pytest.mark.dlm(config="[timing]\\nleese_ms = 1")
        def test_config(dlm_daemons): ...

        def test_both(dlm_cluster, dlm_daemons): ...

        def test_fails(dlm_cluster):
            dlm_cluster.partition("a")
            dlm_cluster.kill("c")
            assert False
    """)
    result.assert_outcomes(errors=3, failed=1)
    result.stdout.fnmatch_lines([
        "*takes only the keywords*", "E *ConfigError*leese_ms*", "*only one cluster*", "*- dlm cluster -*",
        "* s  partition a | b c", "* s  kill c", "node c is down:", "*view_installed*",
    ])  # fmt: skip
