"""Nodes in a Python whose ``ssl.SSLContext`` has been replaced by the real ``truststore``."""

import os
import ssl
from pathlib import Path

import pytest

from tests.managed.seeded import SeededHosts
from vsync.ipc.remote.tls import client_context

truststore = pytest.importorskip("truststore")


@pytest.fixture
def injected():
    truststore.inject_into_ssl()
    yield
    truststore.extract_from_ssl()


@pytest.mark.usefixtures("injected")
def test_a_node_waits_for_the_rest_of_a_tls_record_with_truststore(tls_pair):
    client, node = tls_pair
    os.write(client.fileno(), b"\x17\x03\x03\x00\x20")  # only the header of a record
    with pytest.raises(BlockingIOError):
        node.recv(4096)


@pytest.mark.usefixtures("injected")
def test_both_ends_trust_only_their_own_certificate_with_truststore(tls_pair, files):
    for context in (*(end.context for end in tls_pair), client_context(str(files[1]))):
        assert (context.verify_mode, context.minimum_version) == (ssl.CERT_REQUIRED, ssl.TLSVersion.TLSv1_3)
        assert context.cert_store_stats()["x509"] == 1


@pytest.mark.live
@pytest.mark.long
def test_hosts_found_a_cluster_with_truststore(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text("import truststore\ntruststore.inject_into_ssl()\n")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with SeededHosts() as hosts:
        hosts.found()
        assert str(tmp_path).encode() in Path(f"/proc/{hosts.pid('a')}/environ").read_bytes()
        assert hosts.status("a")["view"]["primary"]
