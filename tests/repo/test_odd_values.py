"""Odd numbers, names and files on every command line, and odd times in the libraries end in one sentence."""

from __future__ import annotations

import argparse
import contextlib
import importlib
import math
import os
import re
from datetime import timedelta
from pathlib import Path

import click
import pytest

import dlm
import dlm.cli
import vsync.cli
from dlm.cli.commands import program
from dlm.cli.run.command_line import parse
from tests.timers import LiveCluster
from vsync import daemon
from vsync.helpers.files import read_file
from vsync.helpers.timeouts import MAX_SECONDS, seconds_to_wait

ROOT = Path(__file__).parents[2]
ODD = ["nan", "-inf", "1e30", str(10**30), str(-(10**30)), "-" + "9" * 5000, "10^30", ""]
INTERNAL = {
    "tests.lab.locks.storm.client",  # started by a storm, with values that it has checked
}
#: Further arguments of ``main``.
ENTRY = {"tests.lab.ring.tools.command": ("ring", None), "tests.lab.locks.swarm.coverage": ("coverage",)}
WITH_ARGPARSE = sorted(
    ".".join(path.relative_to(ROOT).with_suffix("").parts)
    for package in ("vsync", "dlm", "tests/lab")
    for path in (ROOT / package).rglob("*.py")
    if re.search(r"ArgumentParser\(", path.read_text())
)


def parameters(command, words):
    for parameter in command.params:
        if not getattr(parameter, "count", False):  # -ff takes no number
            yield f"{words} {parameter.opts[-1]}", command, parameter
    for name, inner in getattr(command, "commands", {}).items():
        yield from parameters(inner, f"{words} {name}")


def test_every_number_of_vsync_and_dlm_has_limits():
    found, unlimited = set(), set()
    for words, command, parameter in [*parameters(vsync.cli.cli, "vsync"), *parameters(program, "dlm")]:
        if re.search("integer|float|time", parameter.type.name) or parameter.metavar == "TIME":
            found.add(words)
            for text in (*ODD, "inf"):
                with contextlib.suppress(click.BadParameter):
                    parameter.process_value(click.Context(command), [text] if parameter.multiple else text)
                    unlimited.add(words)
    assert {"dlm history --at", "dlm record --seconds", "dlm space set --lock-delay"} <= found
    assert not unlimited


@pytest.mark.parametrize("module", [each for each in WITH_ARGPARSE if each not in INTERNAL])
def test_every_number_of_the_other_commands_has_limits_that_a_refusal_states(module, monkeypatch):
    def stop(parser, *_):
        raise SystemExit(parser)

    monkeypatch.setattr(argparse.ArgumentParser, "parse_known_args", stop)
    with pytest.raises(SystemExit) as stopped:
        importlib.import_module(module).main([], *ENTRY.get(module, ()))
    for action in stopped.value.code._actions:
        assert action.type not in (int, float), f"{action.option_strings}: see vsync.helpers.option_types"
        if getattr(action.type, "__module__", "") == "vsync.helpers.option_types":
            for text in ODD:
                with pytest.raises(argparse.ArgumentTypeError, match=r"is not .* from \S+ to \d+"):
                    action.type(text)


@pytest.mark.parametrize("kind", ["device", "huge", "silent pipe", "folder", "missing"])
def test_every_command_that_reads_a_file(kind, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("vsync.helpers.files.SILENT_S", 0)
    path = {"device": "/dev/zero", "folder": str(tmp_path)}.get(kind, str(tmp_path / "file"))
    if kind == "huge":
        Path(path).touch(0o600)
        os.truncate(path, 9 << 30)  # a hole, which takes no room
    elif kind == "silent pipe":
        os.mkfifo(path)
    for command in (
        lambda: daemon.main(["--check-config", "-c", path]),
        lambda: vsync.cli.run(["keygen", "--show", path]),
        lambda: dlm.cli.main(["replay", path]),
        lambda: vsync.cli.run(["record", "replay", path]),
    ):
        assert command() in (1, 2)
        assert path in "".join(capsys.readouterr()).splitlines()[-1]
    (tmp_path / "file").unlink(missing_ok=True)


@pytest.mark.parametrize("limit_mib", [0, 1])
def test_a_pipe_is_read_up_to_the_limit(limit_mib):
    source, sink = os.pipe()
    os.write(sink, b"text")
    os.close(sink)
    with open(source), contextlib.nullcontext() if limit_mib else pytest.raises(OSError, match="limit of 0 MiB"):
        assert read_file(f"/dev/fd/{source}", limit_mib) == b"text"


@pytest.fixture(scope="module")
def running():
    with contextlib.closing(LiveCluster(1)) as files:
        a = files["a"]
        with vsync.Node(config=a.config, socket=a.socket) as node:
            files.wait_view("a")
            yield node, a.url


@pytest.mark.live
@pytest.mark.long
def test_a_name_that_begins_with_a_dash(running, capsys):
    node, url = running
    options, _ = parse(["-w", "1", "--", "-x", "--", "ls", "--", "-l"])
    assert (options.name, options.command, options.wait_s) == ("-x", ("ls", "--", "-l"), 1)
    with pytest.raises(SystemExit):
        parse(["-job", "--", "ls"])
    assert "a name that begins with -" in capsys.readouterr().err
    assert dlm.cli.main(["-u", url, "show", "-x"]) == 2
    assert "after --" in capsys.readouterr().err
    with dlm.Client(node) as locks, locks.lock("-x", timeout=MAX_SECONDS):
        assert dlm.cli.main(["-u", url, "show", "--", "-x"]) == 0


@pytest.mark.live
@pytest.mark.long
def test_the_largest_numbers_end_in_a_refusal(running, capsys):
    for words in (["history", "x", "--at", str(2**63 - 1)], ["space", "create", "x", "--mode", "7" * 30]):
        assert dlm.cli.main(["-u", running[1], *words]) in (1, 2)
        assert capsys.readouterr().err


@pytest.mark.live
@pytest.mark.long
@pytest.mark.parametrize("odd", [math.nan, "5", [1]])
def test_what_is_no_time_is_refused_by_every_call(running, odd):
    node, url = running
    with dlm.Client(node) as locks, vsync.connect(url) as client, node.join("g") as group:
        held = locks.acquire("held")
        calls = [
            node.wait, client.remove_link, held.lost.wait, held.wait_valid, locks.next_recovery,
            locks.election("e").campaign, locks.semaphore("s", 1).acquire, locks.barrier("b", 1).wait,
            lambda time: group.send(b"", timeout=time),
            lambda time: locks.acquire("x", timeout=time),
            lambda time: locks.lock("x", timeout=time),
            lambda time: locks.lock("x").acquire(timeout=time),
            lambda time: held.convert("PR", timeout=time),
            lambda time: locks.create_space("x", lock_delay=time),
            lambda time: dlm.connect(url, patience=time),
        ]  # fmt: skip
        for call in calls:
            with pytest.raises((ValueError, TypeError), match=r"seconds.*, not "):
                call(odd)


@pytest.mark.live
@pytest.mark.long
def test_times_at_the_edges(running):
    times = [-1, 0.5, timedelta(minutes=1), 1e12, 10**400, math.inf]
    assert [seconds_to_wait(time) for time in times] == [0, 0.5, 60, None, None, None]
    with dlm.connect(running[1]) as locks:
        with pytest.raises(ValueError, match=f"up to {MAX_SECONDS}"):
            locks.acquire("x", timeout=1e12)
        with pytest.raises(dlm.InvalidRequest, match="lock_delay must be"):
            locks.create_space("x", lock_delay=math.inf)
        with pytest.raises(dlm.InvalidRequest, match=r"below 2\*\*63"):
            locks.held_at("x", 10**30)
