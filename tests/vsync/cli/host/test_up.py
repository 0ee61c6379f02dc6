"""What ``vsync up`` stores for the daemon. No daemon starts."""

import errno
import os
import secrets
import shutil
import tempfile
from pathlib import Path

import pytest
from click.testing import CliRunner

from vsync import daemon
from vsync.cli.commands import cli
from vsync.cluster.keystore.wishes import Wishes
from vsync.cluster.seeds.disk import Disk
from vsync.cluster.setup.faults import of_stopped_node
from vsync.cluster.setup.place import Place
from vsync.errors import ConfigError

SECRET = secrets.token_hex(32)


@pytest.fixture
def folder():
    with tempfile.TemporaryDirectory() as path:  # short enough for a socket
        yield Path(path)


@pytest.fixture
def up(folder, monkeypatch):
    """Return a function that runs the command until it would become the daemon."""
    monkeypatch.setattr("vsync.cluster.setup.up.become_daemon", lambda place: exit(0))

    def run(*options, **variables):
        words = ["up", "--foreground", "--dir", str(folder), *options]
        return CliRunner().invoke(cli, words, env={"VSYNC_SECRET": SECRET, "VSYNC_SEEDS": "a", **variables})

    return run


@pytest.mark.parametrize(
    ("name", "value"),
    [("SEEDS", "a"), ("EXPECT", "3"), ("REMOVE_AFTER", "10m"), ("NAME", "n"), ("NO_VOTE", "false"),
     ("ADDRESS", "127.0.0.1"), ("CLUSTER", "shop"), ("TRANSPORT", "udp"), ("TIMERS", "calm")],
)  # fmt: skip
def test_a_variable_in_quotes_is_refused(up, folder, name, value):
    done = up(**{f"VSYNC_{name}": f'"{value}"'})
    assert done.exit_code
    assert f'"{value}"' in f"{done.output}{done.exception}"
    assert Wishes.read(folder / "state") is None


@pytest.mark.parametrize("quote", "'\"")
def test_a_directory_in_quotes_founds_no_second_cluster(folder, monkeypatch, quote):
    """It would be a relative path, below which the node's state is not found."""
    monkeypatch.setattr("vsync.cluster.setup.up.become_daemon", lambda place: exit(0))
    monkeypatch.chdir(folder)
    variables = {"VSYNC_SECRET": SECRET, "VSYNC_SEEDS": "a", "VSYNC_DIR": f"{quote}{folder}/data{quote}"}
    done = CliRunner().invoke(cli, ["up", "--foreground"], env=variables)
    assert (done.exit_code, "VSYNC_DIR" in done.output, list(folder.iterdir())) == (2, True, [])


def test_options_come_from_variables_as_env_files_deliver_them(up, folder):
    variables = {"SEEDS": "a, b\r", "EXPECT": "3", "VOTERS": "5\r", "REMOVE_AFTER": "10m ", "NAME": "n\r"}
    variables |= {"LEAVE_ON_STOP": "false", "TIMERS": "calm\r", "ADDRESS": "", "TRANSPORT": "udp"}
    done = up("--expect", "2", **{f"VSYNC_{name}": value for name, value in variables.items()})
    assert done.exit_code == 0, done.output
    stored = Wishes.read(folder / "state")
    assert stored == Wishes(("a:7410", "b:7410"), stored.secret, 2, 600_000, False, "n", (), 5)
    assert up(VSYNC_LEAVE_ON_STOP="true").exit_code == 0
    assert Wishes.read(folder / "state").leave_on_stop


def test_variables_count_beside_the_option_for_seeds(up, folder):
    done = up("--seeds", "b", VSYNC_EXPECT="3", VSYNC_NAME="n", VSYNC_VOTERS="3")
    assert done.exit_code == 0, done.output
    stored = Wishes.read(folder / "state")
    assert stored == Wishes(("b:7410",), stored.secret, expect=3, name="n", voters=3)


# -- a declared configuration

DECLARED = '[cluster]\nname = "vsync"\n[daemon]\nstate_dir = "{0}/state"\nsocket = "{0}/vsyncd.sock"\n'
#: The first line of each file that the releases up to 0.4.0 have written.
GENERATED = "# The cluster manages its nodes, keys and timers: see vsync nodes, keys, clients and config.\n"


@pytest.fixture
def play(up, folder):
    """Return a function that overwrites the file and runs the command, as a playbook does."""

    def run(more="", *options, head=""):
        (folder / "vsyncd.toml").write_text(head + DECLARED.format(folder) + more)
        return up("--expect", "3", *options)

    return run


def may_found(folder):
    return not Disk(folder / "state").has_been_node()


def test_a_declared_file_is_history_only_after_its_first_use(play, folder):
    for _ in range(2):
        assert play("[dlm.lockspace.default]\nlock_delay_ms = 256\n").exit_code == 0
        assert may_found(folder)
    shutil.rmtree(folder / "state")
    assert play().exit_code == 0
    assert not may_found(folder)


def test_a_generated_file_without_a_marker_is_history(play, folder):
    assert play(head=f"# Ansible managed\n{GENERATED}").exit_code == 0
    assert not may_found(folder)


def test_overwriting_a_generated_file_keeps_the_history(up, play, folder):
    up()
    shutil.rmtree(folder / "state")
    play()
    assert not may_found(folder)


@pytest.mark.parametrize("sign", ["host.secret", "vsyncd.toml.old", "state/record"])
def test_what_a_node_of_an_earlier_release_has_left_is_history(up, folder, sign):
    (folder / "state").mkdir()
    (folder / sign).touch()
    (folder / "vsyncd.toml").write_text(DECLARED.format(folder).replace("/state", "/other"))
    assert up().exit_code == 0
    assert Disk(folder / "other").has_been_node()


def test_a_declared_host_can_start_over_by_the_printed_steps(play, folder):
    play()
    shutil.rmtree(folder / "state")
    assert CliRunner().invoke(cli, ["leave", "--yes", "--dir", str(folder)]).exit_code == 0
    (folder / "vsyncd.toml.old").unlink()
    play()
    assert may_found(folder)


def test_leaving_with_a_read_only_file_names_the_marker(play, folder, monkeypatch):
    def read_only(change):
        def refuse(path, *rest, **more):
            if Path(path).parent == folder:
                raise OSError(errno.EROFS, "Read-only file system")
            return change(path, *rest, **more)

        return refuse

    play()
    with monkeypatch.context() as patch:
        for name in "unlink", "replace":
            patch.setattr(Path, name, read_only(getattr(Path, name)))
        error = CliRunner().invoke(cli, ["leave", "--yes", "--dir", str(folder)]).exception
    assert f"delete {folder}/vsyncd.toml.used" in str(error)
    (folder / "vsyncd.toml.used").unlink()
    play()
    assert may_found(folder)


def test_a_read_only_directory_moves_the_marker_beside_the_state(up, folder, monkeypatch):
    read_only, access = {folder, folder / "disk"}, os.access
    monkeypatch.setattr(
        os, "access", lambda path, *rest, **more: path not in read_only and access(path, *rest, **more)
    )
    (disk := folder / "disk").mkdir()
    (folder / "vsyncd.toml").write_text(DECLARED.format(disk))
    assert isinstance(up("--expect", "3").exception, ConfigError)
    assert not list(disk.iterdir())
    read_only.remove(disk)
    for is_new in True, False:
        assert up("--expect", "3").exit_code == 0
        assert may_found(disk) is is_new
        shutil.rmtree(disk / "state")
    assert sorted(path.name for path in folder.iterdir()) == ["disk", "vsyncd.toml"]


@pytest.mark.parametrize(
    ("more", "options", "named"),
    [
        ('[remote]\nkeys = "clients.keys"\n', [], "second cluster"),
        ('[clients.app]\nuser = "app"\n', [], "second cluster"),
        ("[timing]\nkeep_ms = -1\n", [], "keep_ms"),
        ("[timings]\nkeep_ms = 1\n", [], "timings"),
        ("[dlm.lockspace.default]\nvalue_limt = 1\n", [], "value_limt"),
        ('[quorum]\npolicy = "two_node"\n', [], "policy"),
        ("[node]\nlisen = 1\n", [], "node.lisen"),
        ("[node]\nid = 0\n", [], "node.id"),
        ("[timing]\ntoken_ms = 9000\n", [], "lease"),
        ("", ["--transport", "udp"], "--transport"),
        ("", ["--timers", "calm"], "--timers"),
    ],
)
def test_a_wrong_declaration_is_refused_and_leaves_the_host_new(play, folder, more, options, named):
    error = play(more, *options).exception
    assert isinstance(error, ConfigError)
    assert named in str(error)
    assert [path.name for path in folder.iterdir()] == ["vsyncd.toml"]


@pytest.mark.parametrize("options", [["--expect", "3"], []], ids=["founder", "joiner"])
@pytest.mark.parametrize(
    ("line", "named"),
    [
        ("voters = 3", "cluster.voters: unknown key"),
        ('next_key = "k"', "cluster.key"),
        ("[timing]\nkep_ms = 1", "timing.kep_ms"),
        ("[dlm.lockspace.default]\nvalue_limt = 1", "value_limt"),
    ],
)
def test_a_wrong_key_is_refused_before_the_host_becomes_a_node(up, folder, line, named, options):
    (folder / "vsyncd.toml").write_text(DECLARED.format(folder).replace("[daemon]", f"{line}\n[daemon]"))
    error = up(*options).exception
    assert isinstance(error, ConfigError)
    assert named in str(error)
    assert [path.name for path in folder.iterdir()] == ["vsyncd.toml"]


def test_a_joiner_may_name_a_timer_that_fits_only_those_of_its_cluster(up, folder):
    (folder / "vsyncd.toml").write_text(DECLARED.format(folder) + "[timing]\ntoken_ms = 9000\n")
    assert up().exit_code == 0


def test_a_waiting_daemon_refuses_a_key_that_was_added_after_the_command(play, folder, capsys):
    play()
    file = folder / "vsyncd.toml"
    file.write_text(file.read_text().replace("[daemon]", "voters = 3\n[daemon]"))
    assert daemon.main(["--check-config", "--config", str(file)]) == 1
    assert "cluster.voters" in capsys.readouterr().err


def test_the_refusal_of_timers_names_the_values_to_add(play):
    lines = ["token_ms = 3000", "lease_ms = 6000", "keep_ms = 30000"]
    for count in range(3):
        error = play("\n".join(["[timing]", *lines[:count]]), "--timers", "calm").exception
        assert [line for line in lines if line in str(error)] == lines[count:]
    assert play("\n".join(["[timing]", *lines]), "--timers", "calm").exit_code == 0


def test_a_file_with_the_calm_timers_of_the_last_release_keeps_them(play, folder):
    assert play("[timing]\ntoken_ms = 3000\nlease_ms = 5000\nkeep_ms = 25000\n", "--timers", "calm").exit_code == 0
    assert "lease_ms = 5000" in (folder / "vsyncd.toml").read_text()


def test_check_does_not_claim_that_a_declared_new_host_has_lost_its_disk(play, folder):
    (folder / "vsyncd.toml").write_text(DECLARED.format(folder))
    assert "vsync up has not run" in of_stopped_node(Place.of(str(folder)))[0].cause
    play()
    shutil.rmtree(folder / "state")
    assert "vsync up has not run" not in of_stopped_node(Place.of(str(folder)))[0].cause
