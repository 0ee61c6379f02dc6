"""``vsync install --root``, judged by the programs that read its files."""

import os
import re
import shlex
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.frameworks.pages import ROOT, needs
from vsync import cli
from vsync.cluster.install import system
from vsync.cluster.install.commands import all_commands
from vsync.config.file import load
from vsync.config.plugins import load_services
from vsync.errors import VsyncError
from vsync.transport.cluster_key import create_key_file

BIN = Path(sys.executable).parent


def install(root, *options):
    return cli.run(["install", "--root", str(root), *map(str, options)])


def run(*command, **env):
    needs(programs=command[:1])
    done = subprocess.run(command, capture_output=True, text=True, env=os.environ | env, timeout=120)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    return done.stdout


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    root = tmp_path_factory.mktemp("root")
    assert install(root, "--prefix", "/usr", "--bin-dir", BIN) == 0
    return root


def test_a_package_and_its_upgrade(tmp_path, capsys):
    options = "--prefix", "/usr", "--bin-dir", "/usr/bin"
    assert install(tmp_path, *options, "--list") == 0
    listed = set(map(Path, capsys.readouterr().out.splitlines()))
    assert not list(tmp_path.iterdir())
    before = os.umask(0o077)
    try:
        assert install(tmp_path, *options) == 0
    finally:
        os.umask(before)
    assert {path for path in tmp_path.rglob("*") if not path.is_dir()} == listed
    assert {path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")} == {0o644, 0o755}
    assert not [path for path in listed if re.search(f"{tmp_path}|@BIN@|@PREFIX@", path.read_text())]
    own, unit = tmp_path / "etc/logrotate.d/vsync", tmp_path / "usr/lib/systemd/system/vsyncd.service"
    for path in (own, unit):
        path.write_text("old")
    assert install(tmp_path, *options) == 0
    assert own.read_text() == "old"
    assert "ExecStart=/usr/bin/vsyncd\n" in unit.read_text()


@pytest.mark.parametrize(
    "options", [("--root", ""), ("--prefix", "usr"), ("--prefix", "/.."), ("--bin-dir", "/a b")]
)
def test_odd_paths_are_refused(tmp_path, options):
    assert install(tmp_path, "--list", *options) == 2


@pytest.mark.long
def test_the_wheel_has_the_files(tmp_path):
    needs("hatchling")
    from hatchling.builders.wheel import WheelBuilder

    (wheel,) = WheelBuilder(str(ROOT)).build(directory=str(tmp_path), versions=["standard"])
    with zipfile.ZipFile(wheel) as archive:
        assert {str(path.relative_to(ROOT)) for path in (ROOT / "vsync/cluster/install/files").iterdir()} < set(
            archive.namelist()
        )


def test_the_example_with_and_without_its_optional_lines(root, tmp_path):
    create_key_file(tmp_path / "cluster.key")
    example = (root / "usr/share/vsync/vsyncd.toml").read_text()
    for text in (example, re.sub(r"(?m)^#(?=\S)", "", example)):
        (tmp_path / "file").write_text(text)
        assert load_services(load(tmp_path / "file", "beta").cluster)


@pytest.mark.live
def test_systemd_analyze(root, tmp_path):
    unit = root / "usr/lib/systemd/system/vsyncd.service"
    (tmp_path / "sysinit.target").write_text("[Unit]\n")
    env = {"SYSTEMD_UNIT_PATH": str(tmp_path)}
    assert run("systemd-analyze", "verify", "--man=no", unit, **env) == ""
    run("systemd-analyze", "security", "--offline=yes", "--threshold=20", unit, **env)


@pytest.mark.live
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_sysusers_and_tmpfiles(root):
    key = root / "etc/vsync/cluster.key"
    key.parent.mkdir()
    create_key_file(key)
    of_program, key_list = key.with_name("web.key"), key.with_name("clients.keys")
    for path in of_program, key_list:
        path.touch(0o600)
        os.chown(path, 33, 33)
    run("systemd-sysusers", f"--root={root}", SYSTEMD_LOG_LEVEL="warning")
    run("systemd-tmpfiles", f"--root={root}", "--create")
    gid = int(re.search(r"vsync:x:(\d+)", (root / "etc/group").read_text())[1])
    states = [path.stat() for path in (key, key_list, of_program)]
    rights = [(state.st_uid, state.st_gid, state.st_mode & 0o777) for state in states]
    assert rights == [(0, gid, 0o640), (0, gid, 0o640), (33, 33, 0o600)]  # a client key stays with its program
    assert (root / "run/vsync").is_dir()


@pytest.mark.live
def test_man_shows_every_command_with_every_option(root, tmp_path):
    commands = all_commands()
    assert {"vsyncd", "vsync nodes add", "dlm space set"} <= set(commands)
    assert "--kill-after TIME" in run("man", "-M", root / "usr/share/man", "dlm", "run", LC_ALL="C.UTF-8")
    files = [next(root.glob(f"usr/share/man/*/{words.replace(' ', '-')}.?")) for words in commands]
    (tmp_path / "all.1").write_text("".join(file.read_text() for file in files))
    pages = run("man", "--warnings", "-l", tmp_path / "all.1", LC_ALL="C.UTF-8").split("\nNAME\n")[1:]
    for (words, command), page in zip(commands.items(), pages, strict=True):
        assert command.summary
        for text in (command.summary, *command.children, *(", ".join(each.flags) for each in command.options)):
            assert text in " ".join(page.split()), words


@pytest.mark.parametrize(
    "shell", ["bash", *(pytest.param(each, marks=pytest.mark.live) for each in ("zsh", "fish"))]
)
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("vsync nodes ad", "add add-link"),
        ("vsync demo --k", "--keep"),
        ("dlm --url x space cr", "create"),
        ("dlm run --kill", "--kill-after"),
        ("dlm run job --mode P", "PR PW"),
        ("dlm run job -- ls --mo", ""),
        ("vsyncd -c x --log-level w", "warning"),
    ],
)
def test_completion(root, tmp_path, shell, line, expected):
    share, words = root / "usr/share", line.split()
    scripts = {
        "bash": f". {share}/bash-completion/completions/{words[0]}; COMP_WORDS=({line})"
        f"; COMP_CWORD={len(words) - 1}"
        f'; _{words[0]}; printf "%s\\n" "${{COMPREPLY[@]}}"',
        "zsh": f"words=({line}); CURRENT={len(words)}; PREFIX={words[-1]}; compadd() {{ print -l $@ }}"
        "; compset() { : }"
        f"; fpath=({share}/zsh/vendor-completions); autoload _{words[0]}; _{words[0]}",
        "fish": f"source {share}/fish/vendor_completions.d/{words[0]}.fish; complete -C {shlex.quote(line)}",
    }
    offers = [row.partition("\t")[0] for row in run(shell, "-c", scripts[shell], HOME=str(tmp_path)).splitlines()]
    assert sorted(offer for offer in offers if offer.startswith(words[-1])) == expected.split()


def test_init_writes_no_unit_for_a_folder_that_systemd_would_misread(tmp_path):
    with pytest.raises(VsyncError, match="not /opt/lock service; install the package elsewhere"):
        system.write_all(str(tmp_path), system.PREFIX, Path("/opt/lock service"))
    assert not list(tmp_path.iterdir())
