"""Commands consider a node stopped as soon as its state directory is unlocked."""

import pytest

import vsync
from tests.managed.hosts import Hosts
from tests.waiting import until
from vsync.config.addresses import port_in_use
from vsync.keystore.ports import COUNT, FIRST, join_address
from vsync.runtime.state_directory import StateDirectory


@pytest.mark.live
def test_a_node_frees_its_ports_before_it_unlocks_its_state_directory(monkeypatch):
    """Otherwise a ``vsync join`` that follows chooses other ports, which the firewall may block."""
    unlock, occupied = StateDirectory.close, []

    def probe_and_unlock(directory):
        occupied.append(port_in_use(address, COUNT))
        unlock(directory)

    with Hosts() as hosts:
        hosts.init()
        hosts.stop("a")
        address = f"{hosts.address('a')}:{FIRST}"
        with vsync.Node(config=hosts.folder / "a/vsyncd.toml", socket=hosts.url("a")):
            until(lambda: port_in_use(join_address(address), 1), "the join port")
            monkeypatch.setattr(StateDirectory, "close", probe_and_unlock)
    assert occupied == [None]
