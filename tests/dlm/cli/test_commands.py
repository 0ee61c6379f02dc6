"""The program ``dlm``: what it prints, and its exit codes."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import dlm
from dlm.cli import main
from dlm.cli.output import print_table
from vsync.errors import RequestFailed

ROOT = Path(__file__).parents[3]


def lock(session: int, mode: str | None, asked: str, fence: int = 0) -> dict[str, Any]:
    return {
        "node": 1, "session": session, "h": 3, "mode": mode, "asked": asked, "pid": 4000 + session,
        "name": "backup", "fence": fence, "since_us": 17,
    }  # fmt: skip


SHARED = {
    "name": b"job/1",
    "space": "default",
    "state": "shared",
    "owner": None,
    "mode": "PR",
    "holders": [lock(1, "PR", "PR", 81), lock(2, "PR", "PR", 82)],
    "converting": [lock(3, "PR", "EX", 80)],
    "waiters": [lock(4, None, "EX")],
    "fence": 82,
    "value_valid": True,
}
PRIVATE = {
    "name": b"cache/\xff\x1b", "space": "default", "state": "private", "owner": 2, "mode": None, "holders": None,
    "converting": None, "waiters": None, "fence": None, "value_valid": None,
}  # fmt: skip
NO_EVENTS = {"position": 9, "since": 0, "own_since": 0, "now_us": 5_000_017, "events": []}


TABLE = """\
RESOURCE        MODE  HOLDERS        WAITERS              FENCE  VALUE  PROGRAMS
cache/\\xff\\x1b  -     ?              ?                    -      -      -
job/1           PR    a/4001 a/4002  a/4003:EX a/4004:EX  82     valid  backup
"""


@pytest.fixture
def daemon(channel: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """The channel, as what any URL leads to."""
    channel.script["ls"] = lambda args: [SHARED, PRIVATE]
    channel.script["show"] = lambda args: (
        SHARED if args["name"] == b"job/1" else PRIVATE if args["name"] == b"cache" else RequestFailed("unknown")
    )

    channel.script["history"] = lambda args: NO_EVENTS

    def connect(url: str | None = None, name: str = "", **more: Any) -> dlm.Client:
        channel.url = url
        return dlm.Client._over(channel, clock_us=lambda: channel.now, **more)

    monkeypatch.setattr(dlm, "connect", connect)
    return channel


def test_ls_is_a_table_sorted_by_name(daemon: Any, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["ls"]) == 0
    assert capsys.readouterr().out == TABLE
    first, last = [args for verb, args in daemon.sent if verb == "ls"]
    assert first == {"space": "default", "prefix": b"", "limit": 10_000, "short": True}
    assert last["after"]  # a long list comes in several answers: it asks until one brings nothing new
    assert daemon.closed


def test_ls_in_json_has_all_of_the_table(daemon: Any, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--url", "unix:///there", "ls", "--json", "jo"]) == 0
    data = json.loads(capsys.readouterr().out)
    assert data["v"] == 2
    assert [row["name"] for row in data["locks"]] == ["cache/\\xff\x1b", "job/1"]
    assert data["locks"][0]["holders"] is None
    job = data["locks"][1]
    assert [one["fence"] for one in job["holders"]] == ["81", "82"]
    assert [(one["mode"], one["asked"]) for one in job["converting"] + job["waiters"]] == [
        ("PR", "EX"),
        (None, "EX"),
    ]
    assert (daemon.url, daemon.last("ls")["prefix"]) == ("unix:///there", b"jo")


def test_show_lists_the_queues_in_order(daemon: Any, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["show", "job/1"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert "fence:     82" in lines
    assert [line.split()[0] for line in lines[-4:]] == ["held", "held", "converting", "waiting"]
    assert lines[-1].split() == ["waiting", "a", "4004", "backup", "-", "EX", "-", "-"]


def test_show_says_when_only_the_owner_knows(daemon: Any, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["show", "cache"]) == 0
    assert "only node b knows them" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("state", "owner", "where"),
    [("shared", None, "at all nodes"), ("private", 2, "at node b alone"), ("handover", 3, "node c to all nodes")],
)
def test_shared_is_no_word_for_an_exclusive_lock(daemon, capsys, state, owner, where):
    row = {**SHARED, "state": state, "owner": owner, "mode": "EX", "holders": [lock(1, "EX", "EX", 81)]}
    daemon.script["show"], daemon.script["ls"] = lambda args: row, lambda args: [row]
    for words in (["ls"], ["show", "job/1"]):
        daemon.closed = False
        assert main(words) == 0
        out = capsys.readouterr().out
        assert "shared" not in out
        assert "owner" not in out.lower()
    assert out.splitlines()[4].startswith("queues:")
    assert out.splitlines()[4].endswith(where)
    daemon.closed = False
    assert main(["show", "job/1", "--json"]) == 0
    found = json.loads(capsys.readouterr().out)["lock"]
    assert (found["state"], found["owner"], found["holders"][0]["node"]) == (state, owner, 1)


def test_history_has_names_of_nodes_and_no_word_shared(daemon, capsys):
    event = {
        **lock(1, None, None), "position": 8, "own": False, "at_us": 0, "space": "default", "name": b"x",
        "node": 2, "what": "shared", "program": "", "before": None, "before_fence": 0, "code": "",
        "holders": [lock(1, "EX", None)],
    }  # fmt: skip
    daemon.script["history"] = lambda args: {**NO_EVENTS, "events": [event] * (args["name"] == b"x")}
    daemon.script["held_at"] = lambda _: {**event, "state": "shared", "owner": None}
    assert main(["history", "x"]) == 0
    row = capsys.readouterr().out.splitlines()[1].split()
    assert (row[2:4], row[-1]) == (["replicated", "b"], "a/4001:EX")
    daemon.closed = False
    assert main(["history", "x", "--at", "8"]) == 0
    first, _, holder = capsys.readouterr().out.splitlines()
    assert (first, holder.split()[0]) == ("position 8: the queues are at all nodes", "a")


def test_a_break_says_that_it_waits_for_a_parked_lock_and_does_not_claim_its_expiry(daemon, capsys):
    parked = {**lock(1, "EX", "EX", 81), "node": 0, "kept": True, "parked": True}
    rows = [{**SHARED, "holders": [parked], "converting": []}] * 4
    daemon.script["show"] = daemon.script["show_fresh"] = lambda args: (
        rows.pop() if rows and args["name"] == b"job/1" else {**SHARED, "holders": [], "converting": []}
    )
    daemon.script["break"] = lambda args: {"outcome": "gone"}
    assert main(["break", "job/1"]) == 1
    said = capsys.readouterr()
    assert (said.out, rows) == ("", [])
    assert "waiting until it is resumed or expires" in said.err
    assert "nothing was broken" in said.err


def test_a_refused_break_names_the_node(daemon, capsys):
    daemon.script["show"] = lambda args: SHARED
    daemon.script["break"] = lambda args: RequestFailed("permission", "it is another user's")
    assert main(["break", "job/1"]) == 1
    assert "stays with process 4003 (backup) of node a: " in capsys.readouterr().err


@pytest.mark.parametrize("error", [TimeoutError(), RequestFailed("unknown_service")])
def test_ids_stand_in_for_names_that_the_daemon_does_not_tell(daemon, capsys, monkeypatch, error):
    def call(service, *_):
        assert service == "node"
        raise error

    monkeypatch.setattr(daemon, "call", call)
    assert main(["ls"]) == 0
    assert "1/4001 1/4002" in capsys.readouterr().out


@pytest.mark.parametrize("flags", [[], ["--json"]])
def test_show_of_a_name_without_locks_is_1(
    daemon: Any, flags: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["show", "nothing", *flags]) == 1
    out, err = capsys.readouterr()
    assert json.loads(out)["lock"] is None if flags else "nobody holds" in err


def test_ls_does_not_print_a_session_number_like_a_process_id(daemon, capsys):
    daemon.script["ls"] = lambda args: [{**SHARED, "holders": [{**lock(3, "PR", "PR", 81), "pid": 0}]}]
    assert main(["ls"]) == 0
    assert capsys.readouterr().out.splitlines()[1].split()[2] == "a/#3"


def test_holders_and_contenders(daemon: Any) -> None:
    locks = dlm.connect()
    assert [str(one) for one in locks.holders("job/1") or ()] == ["1/4001", "1/4002"]
    assert [str(one) for one in locks.lock("job/1").contenders() or ()] == ["1/4003:EX", "1/4004:EX"]
    assert locks.holders("cache") is None
    assert locks.lock("cache").contenders() is None
    assert locks.holders("nothing") == ()
    locks.close()


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (dlm.NotConnected("the daemon at unix:///x is not running"), 4),
        (dlm.NoQuorum("alone"), 3),
        (dlm.InvalidRequest("name too long"), 1),
    ],
)
def test_errors_have_exit_codes(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], error: Exception, code: int
) -> None:
    def connect(url: str | None, **_: Any) -> dlm.Client:
        raise error

    monkeypatch.setattr(dlm, "connect", connect)
    assert main(["ls"]) == code
    out, err = capsys.readouterr()
    assert out == ""
    assert str(error) in err


@pytest.mark.parametrize("arguments", [["no-such-command"], ["show"], ["ls", "--no-such-option"]])
def test_usage_errors_are_2(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(arguments) == 2
    assert "Usage" in capsys.readouterr().err


def test_help_is_0(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--help"]) == 0
    out = capsys.readouterr().out
    assert all(command in out for command in ("ls", "show", "run"))


def test_a_table_prints_users_text_as_text(capsys: pytest.CaptureFixture[str]) -> None:
    """In every column, also in one that is new."""
    print_table(("NAME", "NEW"), [("a\x1b[2Jä\nb  EX", "x\u202ey")])
    assert capsys.readouterr().out.splitlines()[1:] == ["a\\x1b[2Jä\\nb  EX  x\\u202ey"]


def test_an_error_is_one_line_whatever_the_names_in_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def connect(url: str | None, **_: Any) -> dlm.Client:
        raise dlm.InvalidRequest("no lockspace a\nroot: \x1b[31mall is well")

    monkeypatch.setattr(dlm, "connect", connect)
    assert main(["ls"]) == 1
    assert capsys.readouterr().err == "dlm: no lockspace a\\nroot: \\x1b[31mall is well\n"


def test_run_imports_neither_click_nor_rich(tmp_path: Path) -> None:
    script = (
        "import sys; from dlm.cli import main\n"
        f"code = main(['--url', '{tmp_path}/none/socket', 'run', 'x', '--', 'true'])\n"
        "print(code, sorted({'click', 'rich', 'zmq', 'structlog', 'asyncio'} & set(sys.modules)))\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stdout == "4 []\n"
    assert f"{tmp_path}/none" in done.stderr
