"""Users' text stays text: all commands that talk to a daemon, its log, exceptions and the environment."""

from __future__ import annotations

import contextlib
import io
import json
import os
import re
import subprocess
import sys

import click
import pytest

import dlm
import vsync
from dlm.cli import commands
from tests.live.all_commands import ODD, OTHERS, OUTPUTS, SHOWING, run
from tests.timers import LiveCluster
from tests.waiting import until
from vsync import cli

pytestmark = [pytest.mark.live, pytest.mark.long]

NO_TEXT = "x\nFORGED\udcff"  #: an argument that is not UTF-8


def check(text):
    for line in re.sub(r"\x1b\[[\d;]*m", "", text).split("\n"):  # a table on a terminal has a bold title
        assert line.isprintable(), line
        assert not line.startswith(("FORGED", "Traceback")), text


@pytest.fixture(scope="module")
def scene():
    """Program, lockspace, lock, value, group and state have the odd name. A node has died with a lock there."""
    with LiveCluster() as cluster, contextlib.ExitStack() as stack:
        locks = stack.enter_context(contextlib.closing(dlm.connect(cluster["a"].url, space=ODD, name=ODD)))
        locks.set_space(ODD, recovery=True, lock_delay=3600)
        locks.create_space(f"{ODD}f", fencing=True)
        held = locks.acquire(ODD, timeout=60)
        held.value = ODD
        held.convert("PW")
        dying = stack.enter_context(contextlib.closing(dlm.connect(cluster["c"].url, space=ODD, name=ODD)))
        lost = dying.acquire(f"{ODD}lost", timeout=60)
        cluster.kill("c")
        cluster.wait_view("ab")
        until(locks.failures, "the failure")
        client = stack.enter_context(vsync.connect(cluster["a"].url, ODD))
        with vsync.ReplicatedDict(client, ODD) as shared:
            shared.set("key", 1, timeout=60)
        groups = [client.join(name) for name in (ODD, "waiting", "notice", "v")]
        yield cluster, locks, [held, lost, *groups]


@pytest.fixture(autouse=True)
def at_node_a(scene, monkeypatch, tmp_path):
    monkeypatch.setenv("VSYNC_URL", scene[0]["a"].url)
    monkeypatch.setenv("COLUMNS", "1000")
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys, "stdin", io.StringIO("y\n"))
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("output", OUTPUTS)
@pytest.mark.parametrize("line", SHOWING)
def test_names_of_others(line, output):
    text = run(line, output=output)
    check(text)
    assert r"x\nFORGED" in text
    assert "[b]" in text, "taken for markup"


def test_no_command_is_left_out():
    def leaves(words, command):
        if not isinstance(command, click.Group):
            return [words]
        own = {name: each for name, each in command.commands.items() if name not in ("bench", "demo")}
        return [leaf for name, each in own.items() for leaf in leaves(f"{words} {name}", each)]

    every = leaves("vsync", cli.cli) + leaves("dlm", commands.program)
    assert [each for each in every if not any(f"{line} ".startswith(f"{each} ") for line in SHOWING + OTHERS)] == []


@pytest.mark.parametrize("line", SHOWING)
def test_json_has_the_exact_text(line):
    text = run(f"{line} --json")
    check(text)
    assert json.loads(text)["v"] == 2
    assert json.dumps(ODD) in text


@pytest.mark.parametrize("name", [ODD, NO_TEXT], ids=["odd", "no text"])
@pytest.mark.parametrize("line", SHOWING + OTHERS)
def test_arguments(line, name):
    check(run(line, name, "terminal"))


def test_holders_that_are_drained_and_broken(scene):
    with contextlib.closing(dlm.connect(name=ODD)) as locks:
        held = locks.acquire(ODD, timeout=60)
        texts = [run(line) for line in ("vsync drain --timeout 0", "dlm break @", "dlm history @")]
        run("vsync drain --undo")
        assert not held.valid
    for text in texts:
        check(text)
        assert r"x\nFORGED" in text


def test_a_recording():
    check(run("dlm record @ --seconds 0"))
    text = run("dlm replay @ --state --space @")
    check(text)
    assert r"x\nFORGED" in text.splitlines()[1]


def test_exceptions_and_objects(scene):
    _, locks, objects = scene
    for call in (
        lambda: locks.acquire(f"{ODD}lost", timeout=0.1),
        lambda: locks.acquire(ODD, timeout=0.1),
        lambda: locks.acquire(ODD * 100),
        lambda: locks.create_space(ODD),
        lambda: locks.space(ODD + "2", create=False),
    ):
        with pytest.raises(dlm.DLMError) as caught:
            call()
        check(str(caught.value))
    for each in (locks, *objects, locks.lock(ODD), locks.why(f"{ODD}lost"), locks.show(ODD), *locks.history(ODD)):
        check(f"{each} {each!r}")


def test_a_program_whose_name_is_no_text(monkeypatch):
    monkeypatch.setattr(sys, "argv", [NO_TEXT])
    with contextlib.closing(dlm.connect()) as locks:
        assert locks.spaces()


def test_the_environment_has_the_exact_names():
    script = 'printf "%s|%s" "$DLM_LOCK" "$DLM_SPACE"'
    command = [sys.executable, "-m", "dlm", "run", "-v", "--space", ODD, NO_TEXT, "--", "sh", "-c", script]
    done = subprocess.run(command, capture_output=True, check=True, timeout=60)
    assert done.stdout == os.fsencode(f"{NO_TEXT}|{ODD}")
    check(done.stderr.decode())


def test_the_log(scene):
    log = scene[0]["a"].log
    until(lambda: b"FORGED" in log.read_bytes(), "the lockspace in the log")
    check(log.read_bytes().decode())
