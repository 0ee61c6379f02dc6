"""Programs that round large numbers find them as text in what ``--json`` prints."""

import json
import shutil
import subprocess

import click
import pytest

import dlm
from dlm.cli import commands
from dlm.testing.clusters.memory import MemoryCluster
from tests.live.all_commands import run
from vsync import cli
from vsync.helpers.json_output import json_text

WITH_TOKENS = [
    "dlm ls", "dlm ls --waiting", "dlm show plan", "dlm show --why plan", "dlm history plan",
    "dlm history plan --at {position}", "dlm break spare", "vsync status",
]  # fmt: skip
WITHOUT = [
    "dlm failures", "dlm fences", "dlm space ls", "dlm space create new", "dlm space set new --recovery",
    "vsync members", "vsync groups", "vsync check", "vsync watch -n 1", "vsync nodes ls",
    "vsync nodes export", "vsync config diff", "vsync drain --undo", "vsync version", "vsync states ls",
]  # fmt: skip
#: They say nothing of locks. A command with ``--json`` that is in none of the lists fails a test.
NOT_RUN = (
    "vsync up", "vsync autopilot", "vsync states", "vsync recover", "vsync dict",
    "dlm bench", "vsync bench", "vsync adopt", "vsync bootstrap", "vsync clients", "vsync config", "vsync demo",
    "vsync init", "vsync invite", "vsync join", "vsync keygen", "vsync keys", "vsync nodes", "vsync record",
    "vsync view", "vsync backup", "vsync restore", "vsync start", "vsync stop", "vsync leave", "vsync move",
)  # fmt: skip


@pytest.fixture(scope="module")
def printed():
    """What each command prints while ``plan`` is held and a transaction waits for it; and the holder's token."""
    with MemoryCluster(1) as cluster, dlm.Lockspace(cluster.url()) as waiter:
        locks = cluster.connect()
        held = [locks.acquire("plan"), locks.acquire("spare")]
        waiter.lock(dlm.Mode.EX, "plan", xid=(1 << 63) - 1)
        cluster.wait_for_waiters("plan")
        position = locks.history("plan").position
        lines = {line: line.format(position=position) for line in (*WITH_TOKENS, *WITHOUT)}
        return {line: run(f"{words} --json --url @", cluster.url()) for line, words in lines.items()}, held[0].fence


def maps(value):
    if isinstance(value, dict):
        yield value
    if isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from maps(each)


def test_tokens_are_strings_and_no_number_is_too_large_for_a_double(printed):
    for line, text in printed[0].items():
        answer, _ = json.JSONDecoder().raw_decode(text, text.index("{"))
        assert not [each for row in maps(answer) for each in row.values() if type(each) is int and each > 1 << 53]
        assert any(type(row.get("fence")) is str for row in maps(answer)) == (line in WITH_TOKENS), line
    assert f'"xid": "{(1 << 63) - 1}"' in printed[0]["dlm show --why plan"]


def with_json(command, words):
    if any("--json" in parameter.opts for parameter in command.params):
        yield words
    for name, below in command.commands.items() if isinstance(command, click.Group) else ():
        yield from with_json(below, f"{words} {name}")


def test_every_command_is_in_a_list():
    for words in (*with_json(commands.program, "dlm"), *with_json(cli.cli, "vsync")):
        assert words.startswith(NOT_RUN) or any(line.startswith(words) for line in WITH_TOKENS + WITHOUT), words


@pytest.mark.live
@pytest.mark.parametrize(
    "reader",
    [
        ["jq", "-r", ".lock.holders[0].fence"],
        ["node", "-p", "JSON.parse(require('fs').readFileSync(0)).lock.holders[0].fence"],
    ],
    ids=["jq", "node"],
)
def test_other_programs_read_the_exact_token(printed, reader):
    if shutil.which(reader[0]) is None:
        pytest.skip(f"{reader[0]} is not installed")
    done = subprocess.run(reader, input=printed[0]["dlm show plan"], capture_output=True, text=True, check=True)
    assert done.stdout == f"{printed[1]}\n"


def test_null_stays_null_and_a_name_is_no_field():
    content = {"rows": ({"fence": None}, {"fence": 0}), "groups": {"fence": []}}
    rows = [{"fence": None}, {"fence": "0"}]
    assert json.loads(json_text(content)) == {"v": 2, "rows": rows, "groups": {"fence": []}}
