"""Operator rights come from the client key, even if its user has the id of the daemon's user."""

import os

import pytest

import dlm
import vsync
from tests.lab.ring.remote_access import RemoteAccess
from tests.timers import LiveCluster
from vsync.ipc.remote.key_changes import add_key
from vsync.types import limits

pytestmark = [pytest.mark.live, pytest.mark.long]

DAEMON_UID = os.getuid() or 998
#: A ``sitecustomize.py``. The daemon takes itself for an ordinary user, also under root, and has a small quota.
DISGUISE = f"""
import os
from vsync.types import limits
os.getuid = os.geteuid = lambda: {DAEMON_UID}
limits.LOCKS = limits.Limit({limits.LOCKS.what!r}, 5, 100)
"""
KEYS = {"same-uid": (DAEMON_UID, False), "operator": (4242, True), "root": (0, False)}
REQUESTS = [
    ("node", "record", {}),
    ("node", "backup", {}),
    ("nodes", "remove", {"node": "nobody"}),
    ("dlm", "drain", {"on": False}),
    ("dlm", "fence_ack", {"node": 9}),
    ("dlm", "record_end", {}),
    ("dlm", "purge", {"node": 2}),
    ("dlm", "space_set", {"space": "default", "lock_delay_ms": 0}),
]


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    cluster, folder = LiveCluster(1), tmp_path_factory.mktemp("keys")
    access = RemoteAccess(cluster)
    for name, (uid, operator) in KEYS.items():
        add_key(access.key_list, name, uid, uid, folder / name, operator=operator)
    (folder / "sitecustomize.py").write_text(DISGUISE)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(folder), prepend=os.pathsep)
        with cluster:
            yield {name: access.url("a", key=folder / name) for name in KEYS} | {"other": access.url("a")}


def is_allowed(action):
    try:
        action()
    except vsync.RequestFailed as e:
        return e.code not in ("denied", "permission")
    return True


@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize(("service", "verb", "args"), REQUESTS)
def test_only_an_operators_key_gives_operators_commands(urls, key, service, verb, args):
    with vsync.connect(urls[key]) as client:
        assert is_allowed(lambda: client.channel.call(service, verb, args, 30)) == (key != "same-uid")


@pytest.mark.parametrize("key", KEYS)
def test_only_an_operators_key_enters_another_users_group(urls, key):
    with vsync.connect(urls["other"]) as owner, vsync.connect(urls[key]) as client:
        owner.join(key, permissions=0o600)
        assert is_allowed(lambda: client.join(key)) == (key != "same-uid")


def test_an_ordinary_key_with_the_daemons_uid_has_a_quota_and_owns_its_lockspace(urls):
    with dlm.connect(urls["same-uid"], space="own") as client:
        assert {space.name: space.uid for space in client.spaces()}["own"] == DAEMON_UID
        held = [client.acquire(f"lock{number}", timeout=30) for number in range(5)]
        with pytest.raises(dlm.DLMError, match=f"user {DAEMON_UID} may have at most {len(held)}"):
            client.acquire("one more", timeout=30)
