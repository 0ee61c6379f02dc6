"""What a node concludes from the certificate at another node's join port."""

import socket
import ssl
from dataclasses import replace

import pytest

from tests.vsync.key_stores import OTHER_KEY, PLAIN, STORED, managed_list
from vsync.cluster.management import certificates
from vsync.cluster.management.lookout import judge, sight
from vsync.ipc.remote.key_changes import certificate_of, self_signed
from vsync.transport.cluster_key import Keys

OURS = STORED._replace(store=replace(PLAIN, serial=5))
ROTATED = replace(PLAIN, serial=8, keys=Keys(OTHER_KEY))


def shown(store=OURS.store, node_list=OURS.node_list, has_roster=True):
    key, roster = store.keys.key, certificates.Roster.of(OURS._replace(store=store, node_list=node_list))
    name = f"vsync {store.serial} {key.fingerprint}"
    pem = self_signed(certificates._private(key), name, roster.uri if has_roster else "")
    return ssl.PEM_cert_to_DER_cert(certificate_of(pem))


@pytest.mark.parametrize(
    ("seen", "theirs"),
    [
        ("same", {}),
        ("same", {"has_roster": False}),
        ("same", {"node_list": replace(managed_list(1), version=4)}),  # it has not heard of this node yet
        ("ahead", {"store": ROTATED}),
        ("ahead", {"store": ROTATED, "has_roster": False}),
        ("behind", {"store": replace(ROTATED, serial=2)}),
        ("other_key", {"store": replace(ROTATED, serial=2), "has_roster": False}),
        ("foreign", {"store": replace(ROTATED, cluster=b"another one")}),
        ("removed", {"store": ROTATED, "node_list": replace(managed_list(1), version=6)}),
        ("replaced", {"store": ROTATED, "node_list": replace(OURS.node_list, version=6, added=(1, 6, 1))}),
    ],
)
def test_the_certificate_tells_who_answers(seen, theirs):
    assert judge(shown(**theirs), OURS) == seen


def test_a_host_without_a_node_is_told_from_a_node():
    pem = self_signed(certificates._private(OURS.store.keys.key), "vsync seed", "")
    assert judge(ssl.PEM_cert_to_DER_cert(certificate_of(pem)), OURS) == "waiting"


@pytest.mark.parametrize(("listens", "seen"), [(True, "stalled"), (False, "closed")])
def test_a_port_that_accepts_connections_without_serving_them_is_a_paused_daemon(monkeypatch, listens, seen):
    monkeypatch.setattr("vsync.cluster.management.port_calls.CONNECT_S", 0.3)
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        if listens:
            port.listen()
        assert sight(f"127.0.0.1:{port.getsockname()[1] - 3}", OURS) == seen
