"""Every command of the three programs has the same habits. A new one is found here by itself."""

from __future__ import annotations

import re
import subprocess
import sys

import click
import pytest

import dlm.cli
import vsync.cli
from dlm.cli.commands import program
from dlm.cli.run import command_line
from vsync import daemon
from vsync.cli import demo
from vsync.cli.config import _pair
from vsync.cluster.install.commands import all_commands
from vsync.helpers.habits import url_option, with_habits

MAINS = {"vsync": vsync.cli.run, "vsyncd": daemon.main, "dlm": dlm.cli.main}
TIMES = {"5s": 5, "500ms": 0.5, "2m": 120, "1h": 3600, "7": 7}
#: What gives an option away as a time: a word in its flag, or what its value is called.
A_TIME = re.compile(r"\b(wait|timeout|delay|interval|seconds|ttl|expires?|every|period|ms|TIME|SECONDS|S)\b")


def walk(words, command):
    yield words, command
    for name, inner in getattr(command, "commands", {}).items():
        yield from walk(f"{words} {name}", inner)


CLICK = dict([*walk("vsync", vsync.cli.cli), *walk("dlm", program)])
VERBS = [words for words, command in CLICK.items() if not isinstance(command, click.Group) and words != "dlm run"]


def run(line):
    name, *arguments = line.split()
    try:
        return MAINS[name](arguments)
    except SystemExit as end:
        return end.code


@pytest.fixture
def given(monkeypatch):
    """Return what a command gets from a command line, without running it."""

    def parsed(words, line):
        found, command = [], CLICK[words]
        monkeypatch.setattr(command, "callback", lambda **values: found.append(values))
        for parameter in command.params:
            monkeypatch.setattr(parameter, "required", False)
        assert run(line) == 0
        return found[0]

    return parsed


@pytest.mark.parametrize("words", all_commands())
def test_h_is_help_and_help_is_clean(words, capsys):
    assert run(f"{words} --help") == 0
    text = capsys.readouterr().out
    assert run(f"{words} -h") == 0
    assert capsys.readouterr().out == text
    assert text.lower().startswith(f"usage: {words} ")
    assert not re.findall(r"`|<=|x>=|RANGE|\d{7,}", text)
    assert "..." not in text.partition("\nCommands:\n")[2] + text.partition("\nDaily use:\n")[2]


@pytest.mark.parametrize("words", VERBS)
@pytest.mark.parametrize("url", ["--url there", "--url=there", "-u there"])
@pytest.mark.long(except_every=5)
def test_url_stands_anywhere(words, url, given, capsys):
    parts = words.split()
    for place in range(1, len(parts) + 1):
        values = given(words, " ".join([*parts[:place], url, *parts[place:]]))
        assert values.get("url", "there") == "there"
        assert capsys.readouterr().err.count("--url has no effect") == ("url" not in values)
    assert given(words, words).get("url") is None
    assert not capsys.readouterr().err


def test_the_last_url_counts(given):
    assert given("dlm space ls", "dlm -u x space -u y ls -u z")["url"] == "z"
    assert given("dlm space ls", "dlm -u x space -u y ls")["url"] == "y"


@pytest.mark.parametrize("line", ["vsync -u x nodes", "vsync nodes -u x", "vsync nodes -u x --json"])
def test_nodes_alone_lists_them_with_a_url(line, given):
    assert given("vsync nodes ls", line)["url"] == "x"


@pytest.mark.parametrize("line", ["dlm -u x run", "dlm -ux run", "dlm -u y --url=x run", "dlm run -u x"])
def test_in_dlm_run_all_after_the_name_belongs_to_the_command(line, monkeypatch):
    found = []
    monkeypatch.setattr(command_line, "main", lambda *values: found.extend(values))
    run(f"{line} -w 2m --kill-after 500ms name curl -h --url z")
    options, own_url = command_line.parse(found[0])
    assert (own_url or found[1], options.command) == ("x", ("curl", "-h", "--url", "z"))
    assert (options.wait_s, options.kill_after_s) == (120, 0.5)


def test_every_time_takes_units():
    types = {}
    for words, command in CLICK.items():
        for each in command.params:
            if isinstance(each, click.Option) and not each.is_flag:
                value = each.metavar or each.type.name.upper()
                types[f"{words} {max(each.opts, key=len)}"] = f"{' '.join(each.opts)} {value}", each.type
    for parser in (command_line.command_line(), demo.command_line(), daemon.command_lines()["vsyncd"]):
        for each in parser._actions:
            if each.option_strings and each.nargs != 0:
                flags = each.option_strings
                types[f"{parser.prog} {flags[0]}"] = f"{' '.join(flags)} {each.metavar}", each.type
    times = {words: (said, convert) for words, (said, convert) in types.items() if A_TIME.search(said)}
    assert {"vsync status --wait", "vsync top --interval", "dlm run --wait", "dlm record --seconds"} <= {*times}
    without_half_second = {text: seconds for text, seconds in TIMES.items() if text != "500ms"}
    for words, (said, convert) in times.items():
        assert said.endswith(" TIME"), f"{words}: see vsync.helpers.option_types.time_type"
        # A node is never removed within less than five seconds.
        cases = TIMES if not words.endswith("--remove-after") else {**without_half_second, "5500ms": 5.5}
        assert {text: convert(text) for text in cases} == cases, words


@pytest.mark.parametrize(("text", "value"), [("3s", 3000), ("1.1s", 1100), ("250", 250), ("xs", "xs")])
def test_a_setting_in_milliseconds_takes_units(text, value):
    found = _pair(f"timing.lease_ms={text}")[1]
    assert (found, type(found)) == (value, type(value))


@pytest.mark.parametrize(
    ("text", "value"),
    [("wait_for_all=True", True), ("unsafe=false", False), ("unsafe=x", "x"), ("policy=none", "none"),
     ('policy="manual"', "manual"), ("policy=1", "1")],
)  # fmt: skip
def test_a_setting_decides_the_type_of_its_value(text, value):
    found = _pair(f"quorum.{text}")[1]
    assert (found, type(found)) == (value, type(value))


def test_every_node_may_be_a_name():
    """``vsync nodes add --id`` makes an id."""
    nodes = {
        f"{words} {each.opts[-1]}": each.type
        for words, command in CLICK.items()
        for each in command.params
        if (isinstance(each, click.Argument) and each.name in ("node", "nodes"))
        or "--node" in each.opts
        or each.metavar == "NODE"
    }
    assert {"dlm recovered node", "dlm ls --node", "vsync view set --off"} <= nodes.keys()
    assert not [words for words, kind in nodes.items() if kind is not click.STRING]


def test_a_refusal_states_the_limits_in_words(capsys):
    assert run("dlm history x --limit 0") == 2
    assert f"'0' is not a whole number from 1 to {2**63 - 1}" in capsys.readouterr().err


def test_a_new_command_has_nothing_to_do(capsys):
    root = click.Group("new")

    @root.group()
    def outer():
        """Has ``code`` in a first sentence that is far too long for one line of the list of commands. More."""

    @outer.command()
    @url_option
    @click.option("--count", type=click.IntRange(1, 9))
    def inner(url, count):
        return url, count

    with_habits(root)
    assert root.main(["-u", "x", "outer", "inner", "--count", "2"], standalone_mode=False) == ("x", 2)
    for words in (["-h"], ["outer", "inner", "-h"]):
        root.main(words, standalone_mode=False)
    text = " ".join(capsys.readouterr().out.split())
    assert 'Has "code" in a first sentence that is far too long for one line of the list of commands. Usage' in text
    assert "--count N From 1 to 9." in text


@pytest.mark.parametrize("line", ["vsync version", "dlm --version"])
def test_output_to_a_full_disk_is_an_error_without_a_traceback(line):
    with open("/dev/full", "w") as full:
        done = subprocess.run([sys.executable, "-m", *line.split()], stdout=full, stderr=subprocess.PIPE, text=True)
    (message,) = done.stderr.splitlines()
    assert done.returncode == 1
    assert "No space left on device; free some space" in message
