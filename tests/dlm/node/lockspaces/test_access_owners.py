"""Owners of lockspaces in the configuration."""

from __future__ import annotations

import os
import pwd

import pytest

import dlm
from dlm.plugin import service
from tests.dlm.bus import LEASE
from tests.dlm.told import Told, done
from tests.dlm.users import ANN, BOB, user
from tests.timers import LiveCluster
from vsync.errors import ConfigError
from vsync.types.views import ClusterConfig

ANNS = {"web": {"owner": ANN}}


def owner(bus):
    """What all nodes think."""
    bus.run()
    bus.check_at_rest()
    (uid,) = {node.table.spaces.get("web").uid for node in bus.alive()}
    return uid


def configured(table, name="web"):
    return service(ClusterConfig("test", 1, (), sections={"dlm": {"lockspace": {name: table}}})).configured


def test_it_exists_from_the_start_as_the_file_says():
    bus = Told({0: {"web": {"owner": ANN, "group": BOB, "value_limit": 9, "recovery": True}}})
    bob = user(bus, 2, BOB)
    row = done(bus, 2, "space_open", bob, space="web")
    assert [row[key] for key in ("uid", "permissions", "value_limit", "recovery")] == [ANN, 0o660, 9, True]
    assert done(bus, 2, "space_release", bob, space="web", force=2) == "permission"
    assert not bus[2].service.status()["notice"]


@pytest.mark.parametrize(("exclusive", "code"), [(False, "permission"), (True, "space_exists")])
def test_a_stranger_who_is_first_after_a_full_restart_does_not_get_it(exclusive, code):
    bus = Told({0: ANNS})
    for node in (1, 2, 3):
        bus.boot(node)
    early = bus.call(1, "space_create", user(bus, 1, BOB), space="web", permissions=0o666, exclusive=exclusive)
    bus.view([1, 2, 3])
    assert owner(bus) == ANN
    assert bus.result(early) == code


def test_nor_one_who_asks_while_it_is_being_released():
    bus = Told({0: ANNS})
    done(bus, 3, "space_open", space="web")
    _, h = bus.lock(3, space="web")
    bus.run()
    done(bus, 3, "unlock", h=h)
    release = bus.call(1, "space_release", space="web")
    bus.sequence()
    bus.deliver()
    assert bus[2].table.spaces.closing
    asked = bus.call(2, "space_create", user(bus, 2, BOB), space="web")
    bus.sequence(3, 2)
    assert owner(bus) == ANN
    assert (bus.result(release), bus.result(asked)) == ({}, "permission")


def test_tables_stay_equal_when_files_differ():
    bus = Told({1: {}, 2: ANNS, 3: {"web": {"owner": BOB}}})
    assert owner(bus) == ANN
    assert done(bus, 1, "space_create", user(bus, 1, BOB), space="web") == "permission"
    notices = [node.service.status()["notice"] for node in bus.alive()]
    assert notices[:2] == ["", ""]
    assert f"configuration says owner = {BOB}" in notices[2]


def test_a_release_brings_a_new_file_into_force():
    bus = Told({})
    done(bus, 1, "space_create", user(bus, 1, BOB), space="web")
    bus.said[0] = ANNS
    bus.boot(3)
    bus.view([1, 2, 3])
    bus.advance(2 * LEASE)
    assert owner(bus) == BOB
    assert "dlm space release web" in bus[3].service.status()["notice"]
    assert done(bus, 1, "space_release", space="web") == {}
    assert owner(bus) == ANN
    assert not bus[3].service.status()["notice"]


def test_users_and_groups_may_be_named():
    assert configured({"owner": "root", "group": "root", "mode": "0640"}).owners == {"web": (0, 0, 0o640, 1024)}


@pytest.mark.parametrize(
    ("name", "table", "words"),
    [
        ("web", {"owner": "no such\0user"}, "owner: this host has no user"),
        ("web", {"owner": 1, "group": "no such group"}, "group: this host has no group"),
        ("web", {"owner": -1}, "not between"),
        ("web", {"owner": True}, "whole number"),
        ("web", {"owner": 1, "mode": 660}, "in quotes"),
        ("web", {"owner": 1, "mode": "rw"}, "octal"),
        ("web", {"mode": "600"}, "needs an owner"),
        ("web", 3, "a table"),
        ("default", {"owner": 1}, "cannot have an owner"),
        ("*", {"owner": 1}, "cannot have an owner"),
    ],
)
def test_mistakes_are_named(name, table, words):
    with pytest.raises(ConfigError, match=words):
        configured(table, name)


def test_a_client_that_had_it_open_does_not_bring_back_another_owner():
    bus = Told({1: {"web": {"owner": BOB}}, 0: ANNS})
    bob = user(bus, 3, BOB)
    assert done(bus, 3, "space_open", bob, space="web")["uid"] == BOB
    bus.view([3])
    bus.view([1, 2])
    bus.said = {1: {}, 2: {}, 3: ANNS}
    for node in (1, 2):
        bus.boot(node)
    bus.view([1, 2])
    waiting, _ = bus.lock(3, session=bob, space="web")
    bus.view([1, 2, 3])
    bus.advance(2 * LEASE)
    assert owner(bus) == ANN
    assert bus.result(waiting) == "permission"


@pytest.mark.live
@pytest.mark.long
def test_with_a_daemon_and_its_file():
    cluster, me = LiveCluster(1), pwd.getpwuid(os.geteuid())
    with cluster["a"].config.open("a") as file:
        file.write(f'\n[dlm.lockspace.web]\nowner = "{me.pw_name}"\ngroup = 77\n')
    with cluster, dlm.connect(cluster["a"].url, space="web", create=False) as locks:
        web = locks.spaces()[1]
        assert (web.uid, web.gid, web.permissions) == (me.pw_uid, 77, 0o660)


@pytest.mark.parametrize(("limit", "why"), [("MAX_PER_USER", f"user {ANN} has 2"), ("MAX_SPACES", "cluster has 2")])
def test_a_lockspace_beyond_a_limit_is_named(monkeypatch, limit, why):
    monkeypatch.setattr(f"dlm.table.constants.{limit}", 2)
    bus = Told({0: {name: {"owner": ANN} for name in "xyz"}})
    bus.run()
    (finding,) = bus[1].service.status()["findings"]
    assert "was not created because" in finding["cause"]
    assert why in finding["cause"]
