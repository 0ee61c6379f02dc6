"""Texts that look free to reword, but that nodes or programs of two releases hash and compare.

The expected values are those of the last release. Do not update them: a change breaks the rolling upgrade.
``tests/vsync/ipc/remote/test_key_list.py`` pins the text of the client key list.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import shutil
from pathlib import Path

import pytest

from dlm.protocol.keep_secrets import ticket_of
from dlm.tooz_driver import encoding
from dlm.types.recipe_names import group_of
from tests.released.cluster import SIXTH
from vsync.cluster.keystore.folder import Folder
from vsync.cluster.management.certificates import invitation_secret, member_secret, pin_of
from vsync.ipc.remote.key_list import read_key_list
from vsync.quorum.policy import _name as cluster_id
from vsync.transport.cluster_key import ClusterKey
from vsync.transport.udp_encryption import _aead
from vsync.transport.zmq_auth import Curve
from vsync.types.views import RingId
from vsync.wire.frames import cluster_tag

KEY = ClusterKey(bytes(range(32)))
STORED = Folder(Path(__file__).with_name("68a3f4d") / "managed/p/state")
DERIVED = {
    "cluster tag": (lambda: cluster_tag("released"), 9754635734458726494),
    "cluster id": (lambda: cluster_id(RingId(4, 1), [2, 1]), 7064802203887588089),
    "key fingerprint": (lambda: KEY.fingerprint, "a6ccbf7a"),
    "zmq key": (lambda: Curve(KEY)._public, b"nEXbXGNQALp$TDu]PDUa2cq+j42s$s7da3>5$JFR"),
    "udp key": (
        lambda: _aead(KEY, b"prefix", 2).encrypt(bytes(12), b"", b"").hex(),
        "78981cc4a7c975d7f74d7e33a69c1e4c",
    ),
    "join port": (lambda: pin_of(KEY)[:16].hex(), "839566a66733181622e07b2f87944cd7"),
    "member secret": (lambda: member_secret(KEY)[:16].hex(), "72426c4947f5fad2842ca8cbb25bf61b"),
    "invitation secret": (lambda: invitation_secret(KEY, b"1234").hex(), "5f9c5301e8e0ecfe524883feaebb028f"),
    "node list": (lambda: STORED.read().node_list.digest.hex(), "6aa0156f0512a1c2"),
    "key store": (lambda: STORED.read().store.digest.hex(), "6e6e8987d919f7a18ff648e0ef5328de"),
    "ticket of a kept lock": (lambda: ticket_of(bytes(16)).hex(), "374708fff7719dd5979ec875d56cd228"),
    "group of a recipe": (lambda: group_of("jobs", "kind", b"a \xff"), "dlm:jobs:kind:a \\xff"),
    "group of a long name": (
        lambda: group_of("jobs", "kind", b"n" * 300),
        "dlm:dc4400ca8decd66f32d302fd99a3275b1d373a017936657e0973551adb3be092",
    ),
    "tooz lock": (lambda: encoding.lock_name(b"x"), b"tooz/lock/x"),
    "long tooz lock": (lambda: encoding.lock_name(b"n" * 300)[234:252], b"n#230b077491957fb4"),
    "tooz group": (lambda: encoding.group_name(b"a/b"), b"tooz/group/a%2Fb"),
    "tooz member": (lambda: encoding.member_name(b"a/b", b"m"), b"tooz/member/a%2Fb/m"),
    "tooz leader": (lambda: encoding.leader_name(b"a/b"), b"tooz/leader/a%2Fb"),
}
#: The events and reasons that ``dlm history`` shows, by module of ``dlm.table``. The table's checksum covers them,
#: so a node with another wording counts as diverged, and loses its locks. Reword them only when printing.
HISTORY_WORDS = {
    "grants.conversions": {"again", "converted", "deadlock", "demoted", "refused"},
    "grants.kept_locks": {"kept", "not resumed in time", "ordinary", "parked", "resumed"},
    "grants.resource": {
        "adopted", "again", "cancelled", "converted", "granted", "lost", "node left", "orphaned", "refused",
        "released", "session ended", "timeout", "waiting",
    },
    "multilock": {"again", "deadlock", "refused"},
    "names.history": {"cancelled", "free", "handover", "moved", "private", "shared"},
    "state": {"handover", "private", "shared"},
    "table": {"free", "private"},
}  # fmt: skip


@pytest.mark.parametrize("name", DERIVED)
def test_a_derived_value_is_that_of_the_release(name: str) -> None:
    compute, released = DERIVED[name]
    assert compute() == released


@pytest.mark.parametrize("module", HISTORY_WORDS)
def test_the_words_in_the_checksum_of_the_lock_table_are_unchanged(module: str) -> None:
    """The replayed recordings check only the most common of them."""
    tree = ast.parse(inspect.getsource(importlib.import_module(f"dlm.table.{module}")))
    assert HISTORY_WORDS[module] <= {node.value for node in ast.walk(tree) if isinstance(node, ast.Constant)}


def test_a_key_list_is_hashed_exactly_as_the_last_release_wrote_it(tmp_path: Path) -> None:
    file = Path(shutil.copy(SIXTH / "clients.keys", tmp_path))
    file.chmod(0o600)
    assert read_key_list(str(file))[0].text() == file.read_text()
