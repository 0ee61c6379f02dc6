"""What release 0.5.0 was the first to save: overdue locks, tickets, watermarks and directories of snapshots."""

import os

import pytest

import dlm
import vsync
from tests.in_loop import in_loop
from tests.released.cluster import LIMIT_S, SIXTH, for_releases
from tests.released.stored_hosts import StoredHosts

pytestmark = [pytest.mark.live, for_releases(SIXTH)]

#: The overdue locks of the node ``gone``: the lockspace, the name, the fencing token and the secret.
OVERDUE = [
    ("default", "sample/overdue", 407902553158713369, "f3db101070f35da96b8b856676a61d1e"),
    ("default", "sample/ticket", 407902553158713395, "6c9040618336765dbbe2510fea91c215"),
    # This lockspace became stable between the two grants.
    ("changed", "sample/below", 407902553158713419, "caa59e31c865df473d2337130705ee10"),
    ("changed", "sample/above", 407902553158713445, "4e82c123c6c3eea406f6b55eeaba466a"),
]


@pytest.fixture(scope="module")
def hosts(release):
    with StoredHosts(release) as hosts:
        for node in "pq":
            hosts.start(node)
        hosts.calm_down("pq")
        with dlm.connect(hosts.url("p")) as locks:
            locks.acquire("sample/new", timeout=LIMIT_S).release(wait=True)
        yield hosts
        hosts.check_logs()


@in_loop
async def test_overdue_locks_are_resumed_with_their_tokens_and_watermarks(hosts):
    """Send RESUME as their paused program would."""
    async with dlm.AsyncClient(hosts.url("p")) as client:
        for h, (space, name, fence, secret) in enumerate(OVERDUE, 1):
            if space != "default":
                if os.geteuid() != 0:  # only root may open it
                    continue
                await client._call("space_open", {"space": space})
            args = {"space": space, "name": name, "h": h, "secret": bytes.fromhex(secret), "move": 1}
            reply = await client._call("resume", args)
            assert reply["fence"] == fence
            assert (fence > reply["watermark"]) == (name != "sample/below")
            assert reply.get("ticket_only", False) == (name == "sample/ticket")


def test_a_lock_with_a_hold_limit_and_a_declared_lockspace_continue(hosts):
    with dlm.connect(hosts.url("p")) as locks:
        (holder,) = locks.show("sample/limited", fresh=True).holders
        assert (holder.program, holder.fence, holder.kept) == ("first", 407902583223484569, True)
        assert [(each.uid, each.permissions) for each in locks.spaces() if each.name == "declared"] == [(0, 0o664)]


def test_a_directory_of_snapshots_continues_with_the_newest_file_of_each_state(hosts):
    hosts.start("r")
    hosts.start_standby()
    directory = hosts.folder / "snapshots/workers"
    with vsync.connect(hosts.url("p")) as client:
        with vsync.ReplicatedDict(client, "sample/größe", snapshot=directory) as shared:
            shared.resume(timeout=LIMIT_S)
            assert shared.copy(timeout=LIMIT_S) == {"last": 2}
        with vsync.ReplicatedDict(client, "sample/other", snapshot=directory) as shared:
            shared.resume(timeout=LIMIT_S)
            assert shared.copy(timeout=LIMIT_S) == {"other": True}
