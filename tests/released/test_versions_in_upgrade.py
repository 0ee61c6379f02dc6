"""Versioned and bulk writes in a group that has members with the library of a release."""

import contextlib
import json
import subprocess
import sys

import pytest

import vsync
from tests.released.cluster import FOURTH, LIMIT_S, for_releases, recent_releases, saving_releases
from tests.waiting import until
from vsync.replication import entries
from vsync.testing.local_cluster import die_with_parent

pytestmark = [pytest.mark.live, pytest.mark.long]

#: Prints the value of each expression on its input, or the type of its exception.
PROGRAM = """
import json, sys, vsync
from vsync.replication.entries import Entries

url, name, version = sys.argv[1:]
log, bare = bytearray(), Entries()
functions = {"apply": log.extend, "save": lambda: bytes(log), "load": lambda state: log.__init__(state)}
with vsync.connect(url) as client:
    if version == "dictionary":
        member = vsync.ReplicatedDict(client, name)
    else:
        member = vsync.Replica(client, name, **functions, version=int(version))
    with member:
        for line in sys.stdin:
            try:
                print(json.dumps(eval(line)), flush=True)
            except Exception as error:
                print(json.dumps(type(error).__name__), flush=True)
"""
READ = f"member.sync({LIMIT_S}) or log.decode()"


@pytest.fixture
def start_old(old):
    """A context manager that runs ``PROGRAM`` with the old library, and gives a function that asks it."""

    @contextlib.contextmanager
    def start(url, name, version):
        command = [sys.executable, "-P", "-c", PROGRAM, url, name, str(version)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(command, env=old.env, preexec_fn=die_with_parent(), **pipes) as process:

            def ask(expression):
                print(expression, file=process.stdin, flush=True)
                return json.loads(process.stdout.readline())

            try:
                assert ask("vsync.__file__").startswith(str(old.modules))
                yield ask
                process.stdin.close()
                assert process.wait(LIMIT_S) == 0
            finally:
                process.kill()

    return start


def replica(client, name, log, version):
    functions = {"apply": log.extend, "save": lambda: bytes(log), "load": log.__init__}
    return vsync.Replica(client, name, **functions, version=version)


@recent_releases
@pytest.mark.parametrize("node", "ab")
def test_an_old_library_loads_follows_and_passes_on_a_state_with_a_version(mixed, start_old, node):
    name, log, later = f"versioned-{node}", bytearray(), bytearray()
    with vsync.connect(mixed.url(node)) as client, replica(client, name, log, 3) as first:
        first.write(b"a", LIMIT_S, version=2)
        with start_old(mixed.url("c"), name, 3) as ask:
            assert ask(READ) == "a"
            first.write(b"b", LIMIT_S, version=3)
            assert ask(f"member.write(b'c', {LIMIT_S}, version=3) or log.decode()") == "abc"
            first.close()
            with vsync.connect(mixed.url(node)) as other, replica(other, name, later, 3) as second:
                second.write(b"d", LIMIT_S, version=3)
                assert (ask(READ), later) == ("abcd", b"abcd")


@recent_releases
def test_an_older_program_with_an_old_library_does_not_get_the_state(release, mixed, start_old):
    log = bytearray()
    with vsync.connect(mixed.url("b")) as client, replica(client, "outdated", log, 2) as new:
        new.write(b"a", LIMIT_S, version=2)
        with start_old(mixed.url("a"), "outdated", 1) as ask:
            assert ask(READ) == ("TransferFailed" if release == FOURTH else "OutdatedMember")
            new.write(b"b", LIMIT_S, version=2)
            assert (ask("[member.current, log.decode()]"), log) == ([False, ""], b"ab")


@saving_releases
def test_both_libraries_apply_each_others_bulk_writes(mixed, start_old):
    with (
        vsync.connect(mixed.url("a")) as client,
        vsync.ReplicatedDict(client, "bulk") as shared,
        start_old(mixed.url("b"), "bulk", "dictionary") as ask,
    ):
        assert ask("member.copy()") == {}
        shared.update({"a": 1, "b": 2}, timeout=LIMIT_S)
        assert ask("member.copy()") == {"a": 1, "b": 2}
        assert ask("[member.clear(), member.update(c=3, d=4)]") == [None, None]
        assert shared.copy() == {"c": 3, "d": 4}
        shared.clear(timeout=LIMIT_S)
        assert ask("member.copy()") == {}


@for_releases(FOURTH)
def test_update_and_clear_are_refused_only_while_a_library_without_them_is_a_member(mixed, start_old):
    with vsync.connect(mixed.url("a")) as client, vsync.ReplicatedDict(client, "bulk") as shared:
        shared.update({"a": 1, "b": 2}, timeout=LIMIT_S)
        with start_old(mixed.url("b"), "bulk", "dictionary") as ask:
            assert ask("member.copy()") == shared.copy() == {"a": 1, "b": 2}
            for refused in (shared.clear, lambda: shared.update(a=3, c=4)):
                with pytest.raises(vsync.OutdatedMember):
                    refused()
            shared["a"] = 5
            assert ask("member.copy()") == shared.copy() == {"a": 5, "b": 2}
            for write in (entries.CLEAR, *entries.changes({"a": 1, "b": 2}, 100)):  # if its join overtakes one
                assert (ask(f"bare.apply({write!r})"), ask("bare.copy()")) == ("FormatError", {})
        until(lambda: len(client.groups()["bulk"]) == 1)
        shared.copy()
        shared.clear(timeout=LIMIT_S)
        assert shared.copy() == {}
