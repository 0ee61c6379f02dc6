"""Slips with the join secret found no cluster, and revoke no secret."""

import pytest

from tests.managed.seeded import SeededHosts
from tests.vsync.cluster.seeds.loopback import seeded
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]

PATH = "/var/run/secrets/vsync/join.secret"


def test_a_slip_founds_no_cluster_and_revokes_no_secret():
    with SeededHosts() as hosts:
        real, file = hosts.env["VSYNC_SECRET"], hosts.folder / ".env"
        hosts.env["VSYNC_SECRET"] = PATH
        assert hosts.up("a", seeds="a", expect=1, wait="1h")[0] == 3
        hosts.waits("a", "join secret is not one")
        file.write_text(f"# Do not commit this.\nVSYNC_SECRET={real}\n")
        hosts.found("--secret-file", str(file), names="a", expect=1)
        assert "path" in hosts.refusal("a", "autopilot", "set", "--secret-variable")
        hosts.env["VSYNC_SECRET"] = real
        for words in ("--secret-variable",), ("--secret-file", str(file)):
            assert not hosts.ask("a", "autopilot", "set", *words)["changed"]


def test_a_slip_founds_no_cluster_of_embedded_nodes(tmp_path):
    def why_waiting():
        with pytest.raises(TimeoutError) as raised, seeded(tmp_path / "a", secret=PATH, join_timeout=2):
            pass
        return str(raised.value)

    until(lambda: "join secret is not one" in why_waiting(), "the reason")
