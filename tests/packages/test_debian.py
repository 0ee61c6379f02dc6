"""The Debian package: built as the documentation says, unpacked, and run with Debian's Python and libraries."""

import json
import re

import pytest

from tests.frameworks.pages import ROOT
from tests.packages.support import (
    DEBIAN_VERSION,
    PACKAGES,
    PLAIN,
    PROJECT,
    attempt,
    commands_of,
    files_below,
    import_every_module,
    run,
    run_demo,
    run_init_and_join,
)
from tests.timers import timers_ms

pytestmark = [pytest.mark.live, pytest.mark.timeout(600)]

LIBRARY = "usr/lib/python3/dist-packages"
CLUSTER = """
import dlm, json, sys
from vsync.testing.local_cluster import LocalCluster

with LocalCluster(2, key=True, settings={"transport": "udp"}, timing=json.loads(sys.argv[1])) as cluster:
    with dlm.connect(cluster.nodes[0].url, patience=60) as locks:
        locks.acquire("job", timeout=60)
"""


@pytest.fixture(scope="module")
def deb(source, tool):
    if (check := attempt(tool("dpkg-checkbuilddeps"), source / "configs/debian/control")).returncode:
        pytest.skip(check.stderr)
    env = PLAIN | {"HOME": str(source.parent), "DPKG_DEB_COMPRESSOR_LEVEL": "1"}  # the default level is slow
    run("sh", "-ec", commands_of("packages.md", "Debian"), cwd=source, env=env)
    return source.parent / f"vsync_{DEBIAN_VERSION}_all.deb"


@pytest.fixture(scope="module")
def root(deb):
    run("dpkg-deb", "--raw-extract", deb, deb.parent / "root")
    return deb.parent / "root"


def test_lintian(deb, tool):
    run(tool("lintian"), "--fail-on", "error,warning", deb)


def test_it_has_all_files_and_dependencies(deb, root):
    for package in PACKAGES:
        assert files_below(root / LIBRARY / package) == files_below(ROOT / package)
    for path in ("man/man8/vsyncd.8.gz", "vsync/monitoring/alerts.yml", "doc/vsync/docs/packages.md"):
        assert (root / "usr/share" / path).exists()
    units = {
        path.name: re.search(r"ExecStart=(\S+)", path.read_text())[1] for path in root.rglob("system/*.service")
    }
    assert units == {"vsyncd.service": "/usr/bin/vsyncd", "vsync-metrics.service": "/usr/bin/vsync"}
    needed = {re.match(r"(?:py)?([\w-]+)", each)[1] for each in PROJECT["project"]["dependencies"]}
    depends = re.findall(r"python3-[^,]+|tzdata", run("dpkg-deb", "--field", deb, "Depends"))
    assert {each.split()[0].removeprefix("python3-") for each in depends} == needed
    run(
        "dpkg-checkbuilddeps", "-d", ",".join(depends), ROOT / "configs/debian/control"
    )  # Debian has these versions


def test_its_scripts_make_the_user_and_restart_no_node(root):
    scripts = "".join(path.read_text() for path in root.glob("DEBIAN/*inst"))
    assert scripts.index("systemd-sysusers") < scripts.index("systemd-tmpfiles")
    assert re.findall(r"deb-systemd-invoke (\S+ \S+)", scripts) == ["try-restart vsync-metrics.service"]


def test_every_module_imports_with_the_libraries_of_debian(root):
    """This also writes the bytecode, which saves time in the following tests."""
    import_every_module("/usr/bin/python3", PLAIN | {"PYTHONPATH": str(root / LIBRARY)})


@pytest.mark.timing
def test_the_demo(root):
    run_demo(root / "usr/bin/vsync", PLAIN | {"PYTHONPATH": str(root / LIBRARY)})


def test_init_and_join_with_the_libraries_of_debian(root):
    run_init_and_join(root / "usr/bin/vsync", PLAIN | {"PYTHONPATH": str(root / LIBRARY)})


def test_udp_with_the_cryptography_of_debian(root):
    run("/usr/bin/python3", "-c", CLUSTER, json.dumps(timers_ms()), env=PLAIN | {"PYTHONPATH": str(root / LIBRARY)})


def test_client_keys_with_the_cryptography_of_debian(root, tmp_path):
    (tmp_path / "empty.toml").touch()
    env = PLAIN | {"PYTHONPATH": str(root / LIBRARY), "VSYNC_CONFIG": str(tmp_path / "empty.toml")}
    run(root / "usr/bin/vsync", "clients", "add", "web", "--user=12345", env=env, cwd=tmp_path)
    assert "web" in run(root / "usr/bin/vsync", "clients", "ls", env=env)
