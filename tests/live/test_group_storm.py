"""Groups and a dictionary on five real nodes with packet loss and faults."""

from __future__ import annotations

import shutil

import pytest

from tests.lab.ring.groups.storm.run import main
from tests.lab.ring.network_namespaces import missing

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]


def test_a_short_storm(capsys):
    if why := missing() or (not shutil.which("nft") and "nft is not installed (package nftables)"):
        pytest.skip(why)
    assert main(["--seconds", "20", "--transport", "udp"]) == 0, capsys.readouterr().out
