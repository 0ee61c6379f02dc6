"""The upgrade from 0.6.0, whose distribution is named ``vsync`` and owns the same files, with pip and with uv."""

import json
import os
import sys

import pytest

from tests.packages.support import PLAIN, VERSION, attempt, check_installation, run, run_demo, stop_daemon
from tests.released.cluster import LAST
from vsync.testing.local_cluster import free_ports

pytestmark = [pytest.mark.long, pytest.mark.live, pytest.mark.timing]


class Environment:
    """A virtual environment with the last release, which pip or uv has created and manages."""

    def __init__(self, venv, installer, offline):
        self.venv, self.vsync = venv, venv / "bin/vsync"
        self.env = PLAIN | offline
        if installer == "pip":
            run(sys.executable, "-m", "venv", venv)
            self._install = venv / "bin/pip", "install", "--no-compile"
            self._uninstall = venv / "bin/pip", "uninstall", "-y"
        else:
            self.env |= {"PATH": f"{os.path.dirname(installer)}:{PLAIN['PATH']}", "UV_CACHE_DIR": f"{venv}-cache"}
            self.env |= {"UV_OFFLINE": "1", "UV_NO_CONFIG": "1"}
            run(installer, "venv", "--python", sys.executable, venv, env=self.env)
            wheels = "--no-index", "--find-links", offline["PIP_FIND_LINKS"]
            self._install = installer, "pip", "install", "--python", venv, *wheels
            self._uninstall = installer, "pip", "uninstall", "--python", venv
        self.install(*LAST.glob("*.whl"))

    def install(self, wheel):
        run(*self._install, wheel, env=self.env)

    def uninstall(self, name):
        run(*self._uninstall, name, env=self.env)

    def findings(self, directory):
        """Return the findings of ``vsync check`` by their codes."""
        done = attempt(self.vsync, "check", "--json", "--timeout", "60", "--dir", directory)
        return {each["code"]: each for each in json.loads(done.stdout)["findings"]}


@pytest.fixture(params=["pip", "uv"])
def environment(request, offline, tool, tmp_path):
    return Environment(tmp_path / "venv", "pip" if request.param == "pip" else tool("uv"), offline)


@pytest.fixture
def node(environment, tmp_path_factory):
    """The directory of a running node of the last release."""
    directory = tmp_path_factory.mktemp("n")  # short, because it has the socket
    try:
        run(environment.vsync, "init", "--dir", directory, "--address", f"127.0.39.1:{free_ports(1)[0]}")
        yield directory
    finally:
        stop_daemon(directory)


def test_uninstalling_first_upgrades_a_running_node(environment, node, wheel):
    environment.uninstall("vsync")
    environment.install(wheel)
    check_installation(environment.venv)
    found = environment.findings(node)
    assert "restart_pending" in found
    assert "installed_twice" not in found
    run(environment.vsync, "stop", "--force", "--dir", node)
    run(environment.vsync, "start", "--dir", node)
    assert "restart_pending" not in environment.findings(node)
    run_demo(environment.vsync)


def test_with_both_installed_everything_starts_and_the_remedy_of_check_works(environment, node, wheel, tmp_path):
    environment.install(wheel)
    run(environment.vsync, "stop", "--force", "--dir", node)
    assert environment.findings(node).keys() == {"stopped", "installed_twice"}
    run(environment.vsync, "start", "--dir", node)
    assert run(environment.venv / "bin/vsyncd", "--version").split()[-1] == VERSION
    run(environment.venv / "bin/dlm", "run", "--url", node / "vsyncd.sock", "job", "--", "true")
    run(environment.vsync, "install", "--root", tmp_path / "root")  # this imports every command
    run_demo(environment.vsync)

    finding = environment.findings(node)["installed_twice"]
    assert (finding["level"], [step["action"] for step in finding["steps"]]) == ("warning", ["run", "upgrade"])
    run("sh", "-ec", finding["steps"][0]["command"], env=environment.env)
    environment.install(wheel)
    check_installation(environment.venv)
    assert "installed_twice" not in environment.findings(node)
