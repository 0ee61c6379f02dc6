"""Node fencing does not power off a remote client, so a policy that relies on it serves none."""

import contextlib
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.mutation import fails_with, reverted
from vsync.ipc.framing import Decoder
from vsync.ipc.remote.key_list import read_key_list
from vsync.ipc.remote.server import RemoteServer
from vsync.testing.local_cluster import free_ports
from vsync.types.settings import QuorumConfig
from vsync.types.timing import Timing


@pytest.fixture
def refusal(tmp_path, files, tls_pair):
    """A function that lets a client in under a quorum policy, and returns the code of the error that it reads."""
    client, node_end = tls_pair

    def refusal(quorum):
        remote = {"keys": str(files[0]), "listen": f"127.0.0.1:{free_ports(1)[0]}", "timeout_ms": 600_000}
        config = SimpleNamespace(sections={"remote": remote}, timing=Timing(), quorum=quorum, uid=0, _settings=None)
        server = RemoteServer(tmp_path / "d.sock", tmp_path, Mock(config=config, new_session=lambda: 1))
        decoder = Decoder()
        try:
            server._admit(node_end, read_key_list(str(files[0]))[0].clients[0], "test")
            with contextlib.suppress(BlockingIOError):
                decoder.feed(client.recv(1 << 16))
        finally:
            server.close("stopped", "")
        return (frame := decoder.next()) and frame[1]

    return refusal


@fails_with(reverted(RemoteServer._objection, "self.host.config.quorum.excludes", "True"))
@pytest.mark.parametrize("policy", ["two_node", "none"])
def test_a_policy_that_lets_both_sides_continue_refuses_remote_clients(refusal, policy):
    assert refusal(QuorumConfig(policy=policy)) == "policy"


@pytest.mark.parametrize("quorum", [QuorumConfig(), QuorumConfig(policy="none", unsafe=True)])
def test_they_are_admitted_under_a_majority_or_if_the_operator_accepts_the_risk(refusal, quorum):
    assert not refusal(quorum)
