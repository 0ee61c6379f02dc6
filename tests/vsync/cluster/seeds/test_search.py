"""The rounds of a host, with a real disk and a member that the test plays."""

import contextlib
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from vsync.cluster.keystore.autopilot import Identity
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.keystore.wishes import Wishes
from vsync.cluster.management.adoption import first_store
from vsync.cluster.management.autopilot.greetings import Running, Verdict, encode, terms_of
from vsync.cluster.management.autopilot.seeker import Store
from vsync.cluster.management.certificates import seeker_secret
from vsync.cluster.management.messages import Request
from vsync.cluster.seeds import search
from vsync.cluster.seeds.disk import Disk
from vsync.cluster.seeds.environment import HostRuntime
from vsync.config.file import Site, load_site
from vsync.errors import RequestFailed
from vsync.ipc.reply import Reply, run_blocking
from vsync.transport.cluster_key import ClusterKey, Keys
from vsync.transport.config import TransportConfig
from vsync.types.node_list import NodeList, Peer

OWN, MEMBER = "127.0.0.1:7410", "127.0.0.2:7410"


def test_a_retired_node_joins_again_although_its_seeds_are_too_slow_for_a_restart(tmp_path, monkeypatch):
    (config := tmp_path / "vsyncd.toml").write_text('[cluster]\nname = "c"\n')
    site, disk = load_site(str(config)), Disk(tmp_path)
    node_list = NodeList.of_file([Peer(1, "member", (MEMBER,)), Peer(2, "own", (OWN,))])
    old = StoredNode("c", 2, node_list, b"", first_store(Keys(ClusterKey.generate())))
    new = old._replace(node_list=replace(node_list, version=9, added=(0, 9)))
    with disk.locked():
        disk.write_node(old, is_founder=False)

    def slow_member(address, secrets, verb, args, seconds):
        time.sleep(0.1)
        if verb == "enter":
            return {"stored": new.encode()}
        verdict = Verdict.LISTED if args["was"] == Identity(2, 9) else Verdict.MAY_ENTER
        terms = terms_of("c", site.transport.kind, site.transport.mtu)
        return encode(Running(terms, old.store.cluster, (1, 0), verdict, replace(node_list, version=8)))

    monkeypatch.setattr("vsync.cluster.management.autopilot.environment.call", slow_member)
    monkeypatch.setattr(search, "RESTART_ROUND_S", 0)
    wishes = Wishes((MEMBER,), ClusterKey.generate(), name="own")
    host = search.Search(disk, site, lambda: wishes, Reply(), HostRuntime())
    assert run_blocking(host.must_stop(False, lambda: False))
    assert run_blocking(host.find_node())
    assert disk.read_node().node_list.added_in(2) == 9


SECRET = ClusterKey.generate()
OF_MEMBER = {"member": ("c", MEMBER)}


@pytest.mark.parametrize(
    ("secret", "told", "after_s", "founds"),
    [
        pytest.param(SECRET, OF_MEMBER, 59, False, id="member"),
        pytest.param(SECRET, OF_MEMBER, 60, True, id="a minute ago"),
        pytest.param(ClusterKey.generate(), OF_MEMBER, 0, True, id="without the join secret"),
        pytest.param(SECRET, {}, 0, True, id="without a quorum"),
        pytest.param(SECRET, {"member": ("other", MEMBER)}, 0, True, id="of another cluster name"),
        pytest.param(SECRET, {"member": 1}, 0, True, id="malformed"),
    ],
)
def test_only_a_recent_call_of_a_member_with_a_quorum_delays_a_founding(tmp_path, secret, told, after_s, founds):
    runtime, disk, port = HostRuntime(), Disk(tmp_path), SimpleNamespace(listen=lambda addresses: "")
    runtime.now = lambda: 100
    disk.begin(former=False)
    wishes = Wishes((OWN,), SECRET, expect=1, name="own", addresses=(OWN,))
    host = search.Search(disk, Site("c", TransportConfig()), lambda: wishes, Reply(), runtime)
    assert isinstance(run_blocking(host._next_step(port)), Store)
    files = {path: path.read_bytes() for path in tmp_path.iterdir()}
    with contextlib.suppress(RequestFailed):
        hello = Request("hello", seeker_secret(secret), {"host": b"h", "was": (1, 0), **told})
        run_blocking(host._answer(hello, "127.0.0.2"))
    runtime.now = lambda: 100 + after_s
    assert isinstance(run_blocking(host._next_step(port)), Store) == founds
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == files
