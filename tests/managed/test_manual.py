"""The life of a cluster by the commands of the manual, on hosts with systemd in network namespaces."""

import json
import re
import sys
from pathlib import Path

import pytest

from tests.frameworks.pages import ROOT
from tests.lab.ring.network_namespaces import missing
from tests.operating.lan import lan
from tests.waiting import until

MISSING = missing()
pytestmark = [
    pytest.mark.long,
    pytest.mark.timing,
    pytest.mark.live,
    pytest.mark.timeout(600),
    pytest.mark.skipif(bool(MISSING), reason=f"network namespaces: {MISSING}"),
]

MANUAL = "".join(page.read_text() for page in (ROOT / "docs").rglob("*.md") if "design" not in page.parts)
HOLDER = """
import dlm, pathlib, time
with dlm.connect() as locks, locks.lock("job", timeout=60) as held:
    print(held.fence, flush=True)
    while held.valid and not pathlib.Path("/tmp/enough").exists():
        time.sleep(0.005)
    print("valid" if held.valid else "lost", flush=True)
"""


def by_manual(host, command, **values):
    """Run a command that stands in the manual, with values for its capitals."""
    assert command in MANUAL
    return host("cd /tmp; echo y | " + re.sub(r"\b[A-Z]{2,}\b", lambda word: values[word[0]], command))


@pytest.fixture
def new_host(tmp_path):
    with lan(tmp_path) as new_host:
        yield new_host


def nodes(host):
    rows = json.loads(host("vsync nodes --json"))["nodes"]
    return [(row["id"], row["name"], row["addresses"][0], row["votes"], row["state"]) for row in rows]


def test_from_three_empty_hosts_to_a_revoked_client_key(new_host):
    alpha, beta, gamma = new_host("alpha"), new_host("beta"), new_host("gamma", installed=False)
    first, second = by_manual(alpha, "vsync init").splitlines()
    beta(first)
    gamma(f"{Path(sys.executable).parent}/{second}")  # which installs the service, too
    assert nodes(gamma) == [
        (1, "alpha", "10.0.0.1:7410", 1, "member"),
        (2, "beta", "10.0.0.2:7410", 1, "member"),
        (3, "gamma", "10.0.0.3:7410", 1, "member"),
    ]
    assert gamma("systemctl is-enabled vsyncd; stat -c %U /var/lib/vsync/node/key_store") == "enabled\nvsync"
    assert "good" in gamma("vsyncd --check-config --user vsync")
    beta.write("/tmp/holder.py", HOLDER)
    beta(f"setsid --fork {sys.executable} /tmp/holder.py > /tmp/held 2>&1")
    fence = until(lambda: beta("cat /tmp/held"), "the first lock")
    configuration = beta("cat /etc/vsync/vsyncd.toml")

    delta = new_host("delta")
    by_manual(delta, "vsync join INVITATION", INVITATION=by_manual(gamma, "vsync invite").split()[-1])
    gamma("systemctl kill --signal=KILL vsyncd; systemctl disable --now vsyncd; ip link set e0 down")
    until(lambda: all(nodes(host)[2][-1] != "member" for host in (alpha, delta)), "the end of gamma")
    epsilon = new_host("epsilon")
    epsilon(by_manual(delta, "vsync invite --replace NODE", NODE="gamma"))
    assert nodes(alpha)[2:] == [
        (3, "epsilon", "10.0.0.5:7410", 1, "member"),
        (4, "delta", "10.0.0.4:7410", 1, "member"),
    ]

    def keys():
        return {row["key"] for row in json.loads(alpha("vsync keys show --json"))["nodes"]}

    (former,) = keys()
    said = by_manual(epsilon, "vsync keys rotate")
    assert former not in said
    until(lambda: keys() == {said.split()[-1].rstrip(".")}, "the new key")

    alpha("echo www-data:x:33:33::/:/bin/sh >> /etc/passwd")
    by_manual(alpha, "vsync clients add web --user www-data")
    gamma.write("/tmp/web.key", alpha("cat /tmp/web.key"))
    gamma("ip link set e0 up")

    def remote(number, name):
        return gamma.attempt(f"dlm --url 'vsync://10.0.0.{number}?key=/tmp/web.key' run --wait 2s {name} -- true")

    assert [remote(4, "job").returncode, remote(5, "other").returncode] == [75, 0]
    by_manual(delta, "vsync clients revoke NAME", NAME="web")
    assert all("key" in remote(number, "other").stderr for number in (1, 5))

    by_manual(delta, "vsync stop")
    assert delta.attempt("systemctl is-active vsyncd").stdout.strip() == "inactive"
    by_manual(delta, "vsync start")
    by_manual(delta, "vsync leave")
    assert delta.attempt("systemctl is-enabled vsyncd; ls -A /var/lib/vsync").stdout.strip() == "disabled"
    delta(alpha("vsync invite"))
    by_manual(delta, "vsync stop")
    by_manual(alpha, "vsync nodes remove NODE", NODE="delta")
    assert [row[1] for row in nodes(beta)] == ["alpha", "beta", "epsilon"]
    assert beta("cat /etc/vsync/vsyncd.toml") == configuration
    beta("touch /tmp/enough")
    assert until(lambda: beta("cat /tmp/held").partition("\n")[2], "the holder's word") == "valid"
    assert int(epsilon("dlm run --wait 30 job -- sh -c 'echo $DLM_FENCE'")) > int(fence)

    by_manual(alpha, "vsync backup cluster.backup")
    for host in alpha, beta, epsilon:
        host("systemctl disable --now vsyncd; rm -r /var/lib/vsync")
    beta(by_manual(alpha, "vsync restore cluster.backup").splitlines()[-1])
    assert [(row[1], row[-1]) for row in nodes(beta)] == [("alpha", "member"), ("beta", "member")]
    assert alpha("systemctl is-enabled vsyncd; stat -c %U /var/lib/vsync/node/record") == "enabled\nvsync"
    assert int(beta("dlm run --wait 60 job -- sh -c 'echo $DLM_FENCE'")) > int(fence)


def test_start_enables_the_service_again_after_a_reinstallation(new_host):
    alpha = new_host("alpha")
    alpha("vsync init --force")
    assert json.loads(alpha("vsync init --json"))["changed"] is False
    alpha("systemctl disable --now vsyncd")  # as the removal of the package does
    alpha("vsync start")
    assert alpha("systemctl is-enabled vsyncd") == "enabled"
    alpha("systemctl disable vsyncd")
    assert json.loads(alpha("vsync init --json"))["changed"] is True
