"""``vsyncd --check-config --user`` finds what would end the start."""

import os
import pwd
import tempfile
from pathlib import Path

import pytest

from vsync import daemon
from vsync.ipc.remote.key_changes import add_key
from vsync.runtime.storage.state_directory import StateDirectory

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.geteuid() != 0, reason="only root can check as another user")]

TEXT = """
cluster.name = "test"
nodes = [{{ id = 1, name = "a", address = "127.0.0.1:7410" }}]
remote.listen = "127.0.0.1:7412"
daemon = {{ state_dir = "{0}/state", socket = "{0}/run/socket", log_file = "{0}/log/file" }}
"""


@pytest.fixture
def folder():
    """A host on which the user nobody could start the node."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        folder = Path(name)
        (folder / "c").write_text(TEXT.format(folder))
        add_key(folder / "clients.keys", "web", 1000, 1000, folder / "web.key")
        (folder / "run").mkdir()
        (folder / "log").mkdir()
        state = StateDirectory(folder / "state", "test", 1)
        state.write(b"a record")
        state.former_lease(1_000_000)
        for store in ("facts", "states"):
            state.open_store(store)
        state.close()
        for path in folder, *folder.rglob("*"):
            os.chown(path, pwd.getpwnam("nobody").pw_uid, -1)
        yield folder


@pytest.fixture
def check(folder, capsys):
    def check(*options):
        code = daemon.main(["--check-config", "-c", str(folder / "c"), *options])
        return code, "".join(capsys.readouterr())

    return check


def test_a_good_host_stays_as_it_is_even_if_the_node_runs(folder, check):
    state = StateDirectory(folder / "state", "test", 1)
    os.chown(folder / "state/incarnation", folder.stat().st_uid, -1)
    before = {path: path.stat().st_mtime_ns for path in folder.rglob("*")}
    code, said = check("--user", "nobody")
    state.close()
    assert (code, len(said.splitlines())) == (0, 2), said
    assert {path: path.stat().st_mtime_ns for path in folder.rglob("*")} == before


@pytest.mark.parametrize(
    ("name", "says"),
    [
        ("c", "c: cannot be read: Permission denied; correct its owner and permissions"),
        ("clients.keys", "clients.keys cannot be read: Permission denied; set its owner to the node's user"),
        ("state", "correct [daemon] state_dir"),
        ("state/record", "correct [daemon] state_dir"),
        ("state/facts.db", "facts.db cannot be written"),
        ("state/states.db", "states.db cannot be written"),
        ("state/leases", "leases cannot be read"),
        ("run", "correct [daemon] socket"),
        ("log", "correct [daemon] log_file"),
    ],
)
def test_a_file_that_only_root_may_use(folder, check, name, says):
    os.chown(folder / name, 0, 0)
    (folder / name).chmod(0o700)
    code, said = check("--user", "nobody")
    assert (code, says in said, "as user nobody" in said) == (1, True, True), said


@pytest.mark.parametrize("name", ["record", "incarnation", "leases"])
def test_a_damaged_state_is_an_error_only_for_a_named_user(folder, check, name):
    (folder / "state" / name).write_bytes(b"torn")
    for options, expected in (["--user", "nobody"], 1), ([], 0):
        code, said = check(*options)
        assert (code, f"{name} is corrupt" in said) == (expected, True), said


def test_the_state_of_another_cluster(folder, check):
    (folder / "c").write_text(TEXT.format(folder).replace('"test"', '"other"'))
    assert "belongs to node 1 of cluster 'test'" in check("--user", "nobody")[1]


@pytest.mark.parametrize(("place", "warned"), [("/run/vsync/not-made", False), ("/run/not-made", True)])
def test_folders_that_systemd_may_make_are_no_error(folder, check, place, warned):
    (folder / "c").write_text(TEXT.format(place))
    code, said = check("--user", "nobody")
    assert (code, "may fail" in said) == (0, warned), said
