"""The life of a state: it outlasts its members and the nodes, belongs to its creator, and can be deleted."""

import os
from collections import Counter
from concurrent.futures import Future

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT, Nodes
from tests.vsync.replicas.programs import Log, blocked, listed
from tests.waiting import until
from vsync import ReplicatedDict
from vsync.ipc import local
from vsync.runtime.storage.store_file import StoreFile
from vsync.services.states.service import StateService


def test_a_state_without_members_keeps_its_content(nodes, name):
    with ReplicatedDict(nodes[1], name) as first:
        first["k"] = 1
    with vsync.connect(nodes[2]) as client:
        until(lambda: not client.groups().get(name))
    with ReplicatedDict(nodes[2], name) as second:
        assert (second.copy(), second.generation) == ({"k": 1}, first.generation)


@pytest.mark.long
@pytest.mark.timing
def test_a_majority_continues_with_every_write_after_a_crash_of_all_nodes(tmp_path):
    with Nodes(tmp_path) as nodes:
        with Log().open(nodes[1], "log") as before:
            before.write(b"confirmed", WAIT)
            for number in 1, 2, 3:
                nodes.kill(number)
        nodes.start(2)
        with Log().open(nodes.start(3), "log") as after:
            assert (after.write(b".", WAIT), after.generation) == (10, before.generation)


def test_a_write_costs_one_ordered_message_and_one_sync_for_each_node_and_a_read_neither(nodes, name, monkeypatch):
    messages, commits = Counter(), Counter()

    def count(counter, kind, method):
        function = getattr(kind, method)
        monkeypatch.setattr(kind, method, lambda own, *args: (function(own, *args), counter.update([own]))[0])

    count(messages, StateService, "deliver")
    count(commits, StoreFile, "_commit")
    with ReplicatedDict(nodes[1], name) as writer, ReplicatedDict(nodes[2], name) as reader:
        assert writer.copy() == reader.copy()
        writer["first"] = 0
        stores = until(lambda: len(messages) == 3 and [service.store for service in messages])
        until(lambda: len({store.reported for store in stores}) == 1)
        messages.clear()
        commits.clear()
        for number in range(1, 6):
            writer["k"] = number
            assert reader["k"] == writer["k"] == number
            until(lambda: len({store.reported for store in stores}) == 1)
            assert [*messages.values(), *commits.values()] == [number] * 6


@pytest.mark.parametrize(("permissions", "stored"), [(None, 0o660), (0o600, 0o600), (0o666, 0o666)])
def test_a_new_state_belongs_to_its_creator(nodes, name, permissions, stored):
    with ReplicatedDict(nodes[1], name, permissions=permissions) as shared:
        shared["k"] = 1
    row = listed(nodes[2], name)
    assert (row["owner"], row["group"], row["permissions"]) == (os.getuid(), os.getgid(), stored)
    with pytest.raises(vsync.RequestFailed) as refusal, ReplicatedDict(nodes[2], name, permissions=0o640) as other:
        other.copy(timeout=WAIT)
    assert refusal.value.code == "denied"


def test_by_default_only_the_user_and_the_group_of_the_creator_may_use_a_state(nodes, name, monkeypatch):
    def client_of(uid, gid):
        real = local.Credentials
        with monkeypatch.context() as patch:
            patch.setattr(local, "Credentials", lambda pid, _uid, _gid, *rest: real(pid, uid, gid, *rest))
            return vsync.connect(nodes[1])

    with client_of(5001, 6001) as creator, ReplicatedDict(creator, name) as shared:
        shared["k"] = 1
    with client_of(5002, 6001) as colleague, ReplicatedDict(colleague, name) as shared:
        assert shared.compare_and_set("k", 1, 2, timeout=WAIT)
    with client_of(5003, 6003) as other:
        for use in lambda: ReplicatedDict(other, name).copy(timeout=WAIT), lambda: vsync.delete_state(other, name):
            with pytest.raises(vsync.RequestFailed) as refusal:
                use()
            assert refusal.value.code == "denied"
            assert "[group.NAME]" in str(refusal.value)


def test_a_deletion_stops_the_open_members_and_the_next_one_creates_the_state_again(nodes, name):
    with ReplicatedDict(nodes[1], name) as prompt, ReplicatedDict(nodes[2], name) as late:
        prompt["old"] = late["old"] = 1
        with blocked(late):
            future = late.submit("into the deleted state", 1)
            assert vsync.delete_state(nodes[3], name, timeout=WAIT)
            with pytest.raises(vsync.NotMember, match="deleted"):
                prompt.get("old", timeout=WAIT)
            with ReplicatedDict(nodes[3], name) as new:
                new["new"] = 1
        assert type(future.exception(WAIT)) is vsync.NotMember
    with ReplicatedDict(nodes[1], name) as last:
        assert (last.copy(), last.generation == prompt.generation) == ({"new": 1}, False)


def test_a_client_can_open_a_state_again_as_soon_as_a_call_has_reported_its_deletion(nodes, name):
    with vsync.connect(nodes[1]) as client, ReplicatedDict(client, name) as old:
        old["k"] = 1
        reopened = Future()

        def reopen(_):  # a callback of the failed write runs before any other thread could
            try:
                reopened.set_result(ReplicatedDict(client, name))
            except vsync.RequestFailed as error:
                reopened.set_exception(error)

        with blocked(old):
            old.submit("k", 2).add_done_callback(reopen)
            vsync.delete_state(nodes[2], name, timeout=WAIT)
        with reopened.result(WAIT) as new:
            assert new.copy(timeout=WAIT) == {}


@pytest.mark.parametrize("is_created_again", [False, True])
def test_a_deletion_that_is_repeated_after_a_view_change_counts_once(nodes, name, monkeypatch, is_created_again):
    with ReplicatedDict(nodes[1], name) as old:
        old["old"] = 1
    with vsync.connect(nodes[2]) as client:
        call = client.channel.call

        def lose_the_reply(*args):
            if "existed" not in (answer := call(*args)):
                return answer
            monkeypatch.undo()
            if is_created_again:
                with ReplicatedDict(nodes[3], name) as new:
                    new["confirmed"] = 1
            raise vsync.RequestFailed("again", "the view has changed")

        monkeypatch.setattr(client.channel, "call", lose_the_reply)
        if is_created_again:
            with pytest.raises(vsync.RequestFailed) as raised:
                vsync.delete_state(client, name, timeout=WAIT)
            assert raised.value.code == "overtaken"
        else:
            assert vsync.delete_state(client, name, timeout=WAIT)
    with ReplicatedDict(nodes[1], name) as last:
        assert last.copy(timeout=WAIT) == ({"confirmed": 1} if is_created_again else {})
