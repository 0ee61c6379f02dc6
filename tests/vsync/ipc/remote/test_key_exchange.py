"""A client uses P-256 instead of a costlier group, but only if the OpenSSL configurations of both ends allow it."""

import contextlib
import json
import os
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.vsync.ipc.remote.ports import LONG_S, Port
from tests.waiting import until
from vsync.ipc.remote import dial, key_exchange
from vsync.ipc.remote.key_exchange import P256, X25519, offered_groups

P384, P521, X25519_MLKEM768 = 24, 25, 0x11EC
CONFIGURATION = "openssl_conf = init\n[init]\nssl_conf = ssl\n[ssl]\nsystem_default = tls\n[tls]\nGroups = {}\n"
PRINT_GROUPS = """
import sys
from vsync.ipc.remote.key_exchange import ClientContexts, offered_groups
from vsync.ipc.remote.tls import client_context
print(list(offered_groups(ClientContexts(lambda: client_context(sys.argv[1])).for_node("a"))))
"""


@pytest.mark.parametrize(
    ("allowed", "offered"),
    [("P-384:P-256", [P256]), ("P-384:P-521", [P384, P521]), ("X25519:P-384:P-256", [X25519, P384, P256])],
)
def test_a_client_stays_within_the_configuration_of_openssl(files, tmp_path, allowed, offered):
    (tmp_path / "openssl.cnf").write_text(CONFIGURATION.format(allowed))
    environment = {**os.environ, "OPENSSL_CONF": str(tmp_path / "openssl.cnf")}
    printed = subprocess.check_output([sys.executable, "-c", PRINT_GROUPS, files[1]], env=environment)
    assert json.loads(printed) == offered


@pytest.mark.parametrize("allowed", [(X25519_MLKEM768, P384, P256), (P384, X25519_MLKEM768, P256), ()])
def test_post_quantum_and_unknown_groups_are_not_given_up(allowed):
    assert not key_exchange._should_use_p256(allowed)


def test_a_context_that_sends_no_hello_offers_nothing():
    assert offered_groups(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)) == ()


def test_a_node_that_forbids_p256_refuses_a_process_only_once(files, monkeypatch):
    monkeypatch.setattr(key_exchange, "_should_use_p256", lambda _: True)
    monkeypatch.setattr(dial, "NEXT_S", LONG_S)
    with ThreadPoolExecutor(1) as pool, contextlib.closing(Port(files[0])) as port:
        port.context.set_ecdh_curve("secp384r1")
        for count in (1, 2):
            line = pool.submit(dial.dial, f"vsync://127.0.0.1:{port.address[1]}?key={files[1]}", "test")
            until(lambda: port.work() or len(port.admitted) == count)  # noqa: B023
            port.welcome_all()
            line.result(LONG_S).close()
        assert port.door.refused == 1
