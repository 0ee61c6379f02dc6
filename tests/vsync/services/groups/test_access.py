"""Groups with an owner and permissions, and each user's share of memberships and watches."""

from __future__ import annotations

import asyncio
import os
from unittest import mock

import pytest

import vsync
from dlm.types.recipe_names import group_of
from tests.live.cores import Cores
from tests.vsync.group_bus import Bus, packed
from tests.vsync.running import alone
from vsync.client.group import Group
from vsync.client.session_groups import UNOWNED
from vsync.client.watch import GroupWatch
from vsync.config.file import read_groups
from vsync.config.table import Section
from vsync.errors import ConfigError, NotMember, RequestFailed
from vsync.service import Credentials
from vsync.services.groups import local_members, service
from vsync.services.groups.access import Access
from vsync.transport.in_memory import MemoryHub
from vsync.types.limits import Limit
from vsync.types.views import MEMBER_DATA

ROOT, ANN, COLLEAGUE, STRANGER = 2, 3, 4, 5  # sessions
USERS = {ROOT: (0, 0), ANN: (1000, 100), COLLEAGUE: (1001, 100), STRANGER: (1002, 200)}


def two_nodes():
    bus = Bus(2)
    bus.view({1, 2})
    for port in bus.ports.values():
        for session, user in USERS.items():
            port.service.open(session, Credentials(1, *user, "prog"), 0)
    return bus, *bus.ports.values()


def call(port, session, verb, group="g", **args):
    port.answers.clear()
    port.do(session, verb, group=group, **args)
    port.bus.settle()
    ((_, answer),) = port.answers
    return answer


def members(port):
    return [process["session"] for process in port.service.status()["g"]]


@pytest.mark.parametrize(
    ("permissions", "joins", "sees"), [(None, 3, 3), (0o600, 2, 2), (0o640, 2, 3), (0o664, 3, 4), (0o666, 4, 4)]
)
def test_every_verb_asks_who_may(permissions, joins, sees):
    _, one, two = two_nodes()
    assert call(one, ANN, "join_owned", permissions=permissions) == {}
    for rank, session in enumerate(USERS):
        assert ("g" in call(two, session, "ls")["groups"]) == (rank < sees)
        assert call(two, session, "watch", watch=1) == ({} if rank < sees else "denied")
        for join in ("join", "join_with", "join_owned"):
            assert call(two, session, join) == ({} if rank < joins else "denied")
            for verb in ("send", "sends", "leave"):
                assert call(two, session, verb, data=b"", batch=packed(b"")) == (
                    {} if rank < joins else "not_member"
                )


def test_permissions_last_as_long_as_the_group():
    _, one, two = two_nodes()
    call(one, ANN, "join_owned", permissions=0o660)
    assert call(one, COLLEAGUE, "join_owned", permissions=0o660) == call(two, COLLEAGUE, "join") == {}
    for port, session in ((one, ANN), (one, COLLEAGUE), (two, COLLEAGUE)):
        assert call(one, STRANGER, "join") == "denied"
        call(port, session, "leave")
    assert call(one, ANN, "join") == call(one, STRANGER, "join") == {}


@pytest.mark.parametrize("first", [None, 0o666, 0o600])
@pytest.mark.parametrize("session", [ANN, ROOT])
def test_who_asks_for_permissions_never_lands_in_the_group_of_a_stranger(first, session):
    _, one, two = two_nodes()
    call(two, STRANGER, "join", permissions=first)
    assert call(one, session, "join_owned", permissions=0o600) == "denied"


@pytest.mark.parametrize(("first", "second"), [(0o600, None), (None, 0o600), (0o600, 0o600)])
def test_of_two_joins_at_once_the_first_decides(first, second):
    bus, one, two = two_nodes()
    one.do(ANN, "join", group="g", permissions=first)
    two.do(STRANGER, "join", group="g", permissions=second)
    bus.settle()
    assert (one.answers, two.answers, two.pushes) == ([(1, {})], [(1, "denied")], [])
    assert members(one) == members(two) == [ANN]
    assert call(two, ANN, "join") == {}


@pytest.mark.parametrize("permissions", [None, 0o666])
@pytest.mark.parametrize("is_simultaneous", [False, True])
def test_the_default_applies_only_to_a_new_group(permissions, is_simultaneous):
    bus, one, two = two_nodes()
    one.do(ANN, "join", group="g", permissions=permissions)
    if not is_simultaneous:
        bus.settle()
    two.do(STRANGER, "join_owned", group="g", data=b"mine")
    bus.settle()
    assert one.answers == two.answers == [(1, {})]
    assert members(one) == members(two) == [ANN, STRANGER]
    assert two.pushes[0][2]["members"][-1]["data"] == b"mine"
    assert call(one, COLLEAGUE, "join_owned") == {}


@pytest.mark.parametrize(("second", "answer"), [(COLLEAGUE, {}), (STRANGER, "denied")])
def test_of_two_creators_with_the_default_the_first_owns_the_group(second, answer):
    bus, one, two = two_nodes()
    one.do(ANN, "join_owned", group="g")
    two.do(second, "join_owned", group="g")
    bus.settle()
    assert (one.answers, two.answers) == ([(1, {})], [(1, answer)])
    assert bool(two.pushes) == (answer == {})


def test_a_program_that_shares_its_group_joins_the_open_group_of_an_older_library():
    _, one, two = two_nodes()
    assert call(one, ANN, "join") == call(two, STRANGER, "join_owned", permissions=0o666) == {}
    assert call(one, COLLEAGUE, "join") == {}


@pytest.mark.parametrize("user", ["member", "program", "service"])
def test_the_groups_of_states_and_services_get_no_default(user):
    _, one, two = two_nodes()
    if user == "program":
        one.service.rules.stored = lambda name: Access(0, 0, 0o666)
    if user == "service":
        one.service._services["s:"] = object()
    name = "s:g" if user == "service" else "g"
    assert call(one, ANN, "join_owned", name, data=MEMBER_DATA + b"x" if user == "member" else None) == {}
    assert call(two, STRANGER, "join", name) == {}


@pytest.mark.parametrize("key", [b"short", b"long" * 60])
def test_no_program_comes_to_own_the_group_of_a_recipe(key):
    cores, group = Cores(2), group_of("default", "barrier", key)
    for session in (ANN, STRANGER):
        cores[1].open_session(session, Credentials(1, *USERS[session]), cores.now)
        assert cores.call(1, "group", "join_owned", session, group=group) == {}


@pytest.mark.parametrize("in_task", [False, True])
def test_a_group_that_a_program_creates_belongs_to_its_user(in_task):
    async def join_in_task(node, name, permissions):
        async with vsync.AsyncClient(node) as client:
            await client.join(name, permissions=permissions)
            return joins(node, name)

    def join(node, name, permissions):
        with vsync.connect(node) as client:
            client.join(name, permissions=permissions)
            return joins(node, name)

    def joins(node, name):
        with mock.patch("os.getuid", return_value=4245), mock.patch("os.getgid", return_value=4245):
            other = vsync.connect(node)
            other.status()
        with other:
            try:
                other.join(name)
            except RequestFailed as refusal:
                return refusal.code
        return "joined"

    with vsync.Node(config=alone(), transport=MemoryHub().transport(1), services=[]) as node:
        cases = [(node, "private", None), (node, "shared", 0o666), (node, "of a command", UNOWNED)]
        results = [asyncio.run(join_in_task(*case)) if in_task else join(*case) for case in cases]
    assert results == ["denied", "joined", "joined"]


def test_a_watch_ends_when_its_group_is_closed():
    _, one, two = two_nodes()
    call(two, STRANGER, "watch", watch=1)
    call(one, ANN, "join_owned", permissions=0o600)
    watch = GroupWatch("g", lambda: None)
    for _, kind, data in two.pushes:
        watch._on_push(kind, data)
    assert next(watch).members == ()
    with pytest.raises(RequestFailed, match="user 1002 may not watch the group 'g': it has owner 1000:100"):
        next(watch)


def test_a_stranger_who_joined_in_another_part_leaves_at_the_merge():
    bus, one, two = two_nodes()
    call(one, ANN, "join_owned", permissions=0o600, data=b"secret")
    bus.view({1}, {2})
    assert call(two, STRANGER, "join") == {}
    one.do(ANN, "send", group="g", data=b"secret")
    bus.view({1, 2})
    bus.settle()
    assert members(one) == members(two) == [ANN]
    assert "secret" not in repr(two.pushes)
    group = Group(None, "g", None)
    for _, kind, data in two.pushes:
        group._on_push(kind, data)
    with pytest.raises(RequestFailed, match="may not be a member"):
        list(group)
    assert group.view.members == ()
    with pytest.raises(NotMember):
        group.send(b"")


@pytest.mark.parametrize("permissions", [660, -1, 0o066, True, "660", 1.5, []])
def test_odd_permissions_are_refused(permissions):
    assert call(two_nodes()[1], ANN, "join_owned", permissions=permissions) == "invalid"


def test_the_configuration_goes_first():
    tables = {
        "a/*": {"owner": 1000},
        "a/team/*": {"owner": "root", "group": 100},
        "a/all": {"owner": 0, "mode": "666"},
    }
    cores = Cores(2, sections={"group": read_groups(Section("", "group", tables))})
    names = ["a/all", "a/team/x", "a/x"]
    for session, count in ((STRANGER, 1), (COLLEAGUE, 2), (ANN, 3)):
        cores[1].open_session(session, Credentials(1, *USERS[session]), cores.now)
        replies = [cores.call(1, "group", "join_owned", session, group=name, permissions=0o600) for name in names]
        assert [reply.get("code") for reply in replies] == [None] * count + ["denied"] * (3 - count)
    assert list(cores.call(1, "node", "groups", STRANGER)) == ["a/all"]
    assert list(cores.call(1, "node", "status", STRANGER)["services"]["group"]) == ["a/all"]


def test_nobody_closes_the_group_of_a_recipe_or_watches_one_of_a_closed_lockspace():
    cores = Cores(2)
    cores[1].open_session(ANN, Credentials(1, *USERS[ANN]), cores.now)
    cores.call(1, "dlm", "space_create", space="vault")
    refused = cores.call(1, "group", "join_owned", ANN, group="dlm:default:barrier:x", permissions=0o600)
    assert refused["code"] == "denied"
    assert cores.call(1, "group", "watch", ANN, group="dlm:vault:barrier:x", watch=1)["code"] == "denied"


@pytest.mark.parametrize(
    ("table", "text"),
    [
        ({}, "owner: is missing"),
        ({"owner": "no such"}, "has no user"),
        ({"owner": 0, "mode": "rw"}, "octal digits"),
        ({"owner": 0, "mod": "600"}, "did you mean 'mode'"),
    ],
)
def test_mistakes_in_the_configuration_are_named(table, text):
    with pytest.raises(ConfigError, match=text):
        read_groups(Section("", "group", {"g": table}))


@pytest.mark.parametrize(("verb", "undo"), [("join", "leave"), ("watch", "unwatch")])
def test_each_user_has_a_share(monkeypatch, verb, undo):
    monkeypatch.setattr(local_members, "GROUPS", Limit("bytes", 20, 30))  # a membership takes 10 here
    monkeypatch.setattr(local_members, "WATCHES", Limit("watches", 2, 3))
    bus, one, _ = two_nodes()

    def refused(session, groups):
        return [call(one, session, verb, group, watch=1) for group in groups].count("too_many")

    assert [refused(session, "abc") for session in (ANN, STRANGER, ROOT)] == [1, 2, 0]
    call(one, ANN, undo, "a", watch=1)
    assert refused(ANN, "de") == 1
    one.service.close(ANN, 0)
    bus.settle()
    assert refused(COLLEAGUE, "abc") == 1


def test_through_the_client(monkeypatch):
    monkeypatch.setattr(service, "MAX_BYTES", 1)
    node = vsync.Node(config=alone(), transport=MemoryHub().transport(1), services=[])
    with node, vsync.Client(node.channel()) as client, node.join("g", permissions=0o600):
        with pytest.raises(RequestFailed, match=f"exists with owner {os.getuid()}:"):
            client.join("g", permissions=0o666)
        client.join("h")
        assert list(client.groups()) == ["g", "h"]
        assert client.status()["more_groups"]
