"""The library and the daemons of 0.7.0 share dictionaries with this release, until a new kind of write is made."""

import json
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import dlm
import vsync
from tests.released.cluster import LIMIT_S, NAMES
from tests.released.dictionary_user import User
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

pytestmark = pytest.mark.live

ENTRIES = {"db/host": "h", "db/port": 1, "other": 2}


class Refused(Exception):
    """The library of 0.7.0 has raised an exception. Its type begins the text."""


class Rig:
    """Three daemons, a program of 0.7.0 at node b, and ``locks`` of this release at node a."""

    def __init__(self, cluster, old, today):
        self.cluster, self.old, self.today = cluster, old, today
        self.stack, self._program = ExitStack(), None

    def start(self, package):
        for name in NAMES:
            self.cluster.start(name, package)
        self.cluster.together()
        self.locks = self.stack.enter_context(dlm.Client(self.cluster.url("a"), patience=LIMIT_S))

    def replace_daemons(self, package):
        """All stop first, so that what follows comes from their disks."""
        self.stack.close()
        self._program = None
        for name in NAMES:
            self.cluster.leave(name)
        self.start(package)

    def ask_old(self, *words):
        """Call a method of ``dictionary_user.User``."""
        if self._program is None:
            command = [sys.executable, "-P", Path(__file__).with_name("dictionary_user.py"), self.cluster.url("b")]
            self._program = subprocess.Popen(
                command, env=self.old.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
                preexec_fn=die_with_parent(),
            )  # fmt: skip
            self.stack.enter_context(self._program)
            self.stack.callback(self._program.kill)
        print(json.dumps(words), file=self._program.stdin, flush=True)
        result, error, text = json.loads(self._program.stdout.readline())
        if error:
            raise Refused(f"{error}: {text}")
        return result

    def states(self, package, *words):
        """Run ``vsync states``."""
        done = package.run("vsync", "states", *words, "--json", "-u", self.cluster.url("c"))
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def kinds(self):
        return {row["name"]: row["kind"] for row in self.states(self.today, "ls")["states"]}

    def append(self, name, text):
        """Like ``dictionary_user.User.append``, with this release."""
        user = User(self.cluster.url("a"))
        with user.client:
            return user.append(name, text)


@pytest.fixture
def rig(fresh, old, today):
    rig = Rig(fresh, old, today)
    with rig.stack:
        yield rig


@pytest.fixture(params=["old", "today"])
def running(rig, request):
    """With the daemons of each release."""
    rig.start(getattr(rig, request.param))
    return rig


def commit(locks, shared):
    assert shared.commit({"other": 3}, expect={"other": 2}, timeout=LIMIT_S)
    return ENTRIES | {"other": 3}


def clear_prefix(locks, shared):
    shared.clear("db/", timeout=LIMIT_S)
    return {"other": 2}


def guarded(locks, shared):
    with locks.lock("guard", timeout=LIMIT_S) as held, shared.guarded(held, timeout=LIMIT_S) as mine:
        mine["other"] = 4
    return ENTRIES | {"other": 4}


NEW_WRITES = commit, clear_prefix, guarded


def once_the_old_member_has_left(write, *arguments):
    """Its node has answered it, but another node may tell its members a moment later."""

    def attempt():
        with suppress(vsync.OutdatedMember):
            return write(*arguments)

    return until(attempt, write.__name__)


def cause_checkpoint(rig, name, shared):
    """Write until the log has been replaced. The dictionary is empty afterwards."""

    def has_checkpoint():
        for _ in range(10):
            shared["large"] = bytes(100_000)
        return next(row["size"] for row in rig.states(rig.today, "ls")["states"] if row["name"] == name) > 100_000

    until(has_checkpoint, "a checkpoint")
    del shared["large"]


def test_both_libraries_share_a_dictionary_without_new_kinds_of_write(running):
    for name, is_made_by_old in ("theirs", True), ("ours", False):
        if is_made_by_old:
            running.ask_old("open", name)
        with running.locks.dictionary(name) as shared, shared.watch("db/") as watch:
            assert next(watch) == {}
            if not is_made_by_old:
                running.ask_old("open", name)
            running.ask_old("call", "update", ENTRIES)
            assert next(watch) == shared.copy("db/") == {"db/host": "h", "db/port": 1}
            assert list(shared.keys("db/h")) == ["db/host"]

            shared["db/user"] = "u"
            shared.update({"db/host": "i", "third": 3})
            assert shared.compare_and_set("other", 2, 5)
            assert shared.modify("db/port", lambda port: port + 1) == 2
            assert shared.modify("count", lambda count: count + 1, default=0) == 1
            assert shared.delete("third")
            wanted = {"db/host": "i", "db/port": 2, "db/user": "u", "other": 5, "count": 1}
            assert running.ask_old("call", "copy") == wanted
            assert running.ask_old("call", "compare_and_set", "count", 1, 2)
            assert shared.copy() == wanted | {"count": 2}
            assert next(watch) == shared.copy("db/")

            shared.clear()
            assert running.ask_old("call", "copy") == {}
            assert next(watch) == dict.fromkeys(["db/host", "db/port", "db/user"], vsync.MISSING)
            running.ask_old("call", "close")
            cause_checkpoint(running, name, shared)
            shared.update(ENTRIES)
        assert running.ask_old("open", name) == ENTRIES
        running.ask_old("call", "close")


def test_new_kinds_of_write_wait_for_the_old_members_and_then_shut_them_out(running):
    for write in NEW_WRITES:
        name = write.__name__
        with running.locks.dictionary(name) as shared:
            shared.update(ENTRIES)
            running.ask_old("open", name)
            assert running.ask_old("call", "compare_and_set", "other", 2, 2)
            shared.copy()  # now this member knows of the old one
            with pytest.raises(vsync.OutdatedMember, match=r"nothing was written.*0\.8\.0"):
                write(running.locks, shared)
            assert shared.copy() == running.ask_old("call", "copy") == ENTRIES
            running.ask_old("call", "close")
        assert running.ask_old("open", name) == ENTRIES, "the refused write has shut it out"

        with running.locks.dictionary(name) as shared:
            running.ask_old("call", "close")
            wanted = once_the_old_member_has_left(write, running.locks, shared)
            with pytest.raises(Refused, match=f"OutdatedMember: .*{name}.*version"):
                running.ask_old("open", name)
            assert shared.commit({}, expect=wanted, timeout=LIMIT_S), "the refused member holds up no write"
            assert shared.copy() == wanted


def test_a_state_of_the_old_library_has_no_kind_and_opens_as_before(rig):
    rig.start(rig.old)
    rig.ask_old("open", "dictionary")
    rig.ask_old("call", "update", ENTRIES)
    rig.ask_old("call", "close")
    rig.ask_old("append", "journal", "a")
    rig.replace_daemons(rig.today)
    assert rig.kinds() == {"dictionary": "", "journal": ""}
    with rig.locks.dictionary("dictionary") as shared:
        assert shared.copy() == ENTRIES
        shared["new"] = 1
    assert rig.append("journal", "b") == "ab"
    assert rig.ask_old("open", "dictionary") == ENTRIES | {"new": 1}
    assert rig.ask_old("append", "journal", "c") == "abc"


def test_the_old_daemons_keep_the_kind(rig):
    def create(suffix):
        with rig.locks.dictionary(f"dictionary{suffix}") as shared:
            shared.update(ENTRIES)
        rig.append(f"journal{suffix}", "a")

    def check_refusals():
        for suffix in "12":
            with (
                pytest.raises(vsync.RequestFailed, match="is a Replica"),
                rig.locks.dictionary(f"journal{suffix}") as shared,
            ):
                shared.set("key", 1, timeout=LIMIT_S)
            with pytest.raises(vsync.RequestFailed, match="is a dictionary"):
                rig.append(f"dictionary{suffix}", "x")

    rig.start(rig.today)
    create(1)
    rig.replace_daemons(rig.old)
    create(2)
    check_refusals()
    rig.replace_daemons(rig.today)
    check_refusals()
    assert rig.kinds() == {
        "dictionary1": "dictionary", "dictionary2": "dictionary", "journal1": "replica", "journal2": "replica"
    }  # fmt: skip


def test_the_old_release_imports_a_new_export(running):
    with running.locks.dictionary("plain") as plain, running.locks.dictionary("guarded") as shared:
        plain.update(ENTRIES)
        shared.update(ENTRIES)
        wanted = guarded(running.locks, shared)
    running.append("journal", "a")
    for name in ("plain", "guarded", "journal"):
        file = running.cluster.folder / f"{name}.export"
        running.states(running.today, "export", name, file)
        running.states(running.old, "import", file, "--name", f"{name}-again")
    assert running.ask_old("open", "plain-again") == ENTRIES
    assert running.ask_old("append", "journal-again", "b") == "ab"
    with pytest.raises(Refused, match="OutdatedMember"):
        running.ask_old("open", "guarded-again")
    with running.locks.dictionary("guarded-again") as shared:
        assert shared.copy() == wanted
