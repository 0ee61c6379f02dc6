"""Replicated state while the programs' library or the daemons are upgraded."""

import subprocess
import sys

import pytest

import vsync
from tests.live.replica_fleet import SHARED, Fleet
from tests.released.cluster import LIMIT_S, NAMES, last_release, recent_releases

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]

KINDS = {"a": "threads", "b": "asyncio", "c": "threads"}


@recent_releases
def test_old_and_new_libraries_share_states_through_a_deploy_and_a_rollback(mixed, old, today):
    where = [sys.executable, "-P", "-c", "import vsync; print(vsync.__file__)"]
    assert subprocess.check_output(where, env=old.env, text=True).startswith(str(old.modules))
    with Fleet() as fleet:
        running = {name: fleet.start(KINDS[name], mixed.url(name), env=old.env) for name in NAMES}
        fleet.fill()
        for library in (today, old):
            for name in NAMES:
                fleet.stop(running[name])
                running[name] = fleet.start(KINDS[name], mixed.url(name), env=library.env)
                fleet.fill()
        fleet.verify()


@recent_releases
def test_a_sole_member_hands_over_to_the_other_library(mixed, old, today):
    states = ("busy-sole-tally", "idle-sole")
    with Fleet() as fleet:
        running = fleet.start("threads", mixed.url("a"), states, old.env)
        fleet.fill()
        for name, library in (("b", today), ("c", old)):
            previous, running = running, fleet.start(KINDS[name], mixed.url(name), states, library.env)
            fleet.stop(previous)
            fleet.fill()
        fleet.verify()


@last_release
def test_new_libraries_keep_their_states_through_a_rolling_upgrade_of_the_daemons(fresh, old, today):
    for name in NAMES:
        fresh.start(name, old)
    fresh.together()
    sole = {name: f"idle-{name}" for name in NAMES}
    with Fleet() as fleet:
        for name in NAMES:
            fleet.start(KINDS[name], fresh.url(name), (*SHARED, sole[name]), today.env)
        fleet.fill()
        for name in NAMES:
            fresh.leave(name)
            fresh.start(name, today)
            fresh.together()
        fleet.wait_for_progress()
        fleet.wait_until_current()
        fresh.leave("a")
        fresh.start("a", old)  # a rollback
        fresh.together()
        fleet.wait_for_progress()
        fleet.wait_until_current()
        fleet.verify()


@last_release
def test_snapshot_files_continue_in_a_mixed_ring(fresh, old, today, tmp_path):
    for name in NAMES:
        fresh.start(name, old if name == "a" else today)
    fresh.together()
    for name in "ab":  # an old daemon, and a new one in its ring
        with vsync.connect(fresh.url(name)) as client:
            with vsync.ReplicatedDict(client, name, snapshot=tmp_path / name) as shared:
                shared.set("key", 1, timeout=LIMIT_S)
                generation = shared.generation
            with vsync.ReplicatedDict(client, name, snapshot=tmp_path / name) as shared:
                assert (shared.get("key", timeout=LIMIT_S), shared.generation) == (1, generation)
            assert not client.status()["bad_messages"]


@recent_releases
def test_an_old_library_waits_for_a_snapshot_and_gets_its_state(fresh, old, today, tmp_path):
    for name in NAMES:
        fresh.start(name, today)
    fresh.together()
    with vsync.connect(fresh.url("a")) as client, Fleet() as fleet:
        with vsync.ReplicatedDict(client, "idle", snapshot=tmp_path / "file") as shared:
            shared.set("key", 1, timeout=LIMIT_S)
        program = fleet.start("threads", fresh.url("b"), ["idle"], old.env)
        with vsync.ReplicatedDict(client, "idle", snapshot=tmp_path / "file"):
            assert program.ask("read") == {"idle": [{"key": 1}, shared.generation]}
