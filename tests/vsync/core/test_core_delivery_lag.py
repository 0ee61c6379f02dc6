"""A node that is behind with its deliveries extends no lease beyond what it has delivered."""

from tests.lab.ring.simulator.cluster import SimCluster
from vsync.ring.ordering import delivery


def test_the_lease_basis_follows_the_deliveries(monkeypatch):
    deliver, limit = delivery.deliver_packet, [0]

    def slowly(e, ring, installing):
        """Node 1 delivers up to ``limit``."""
        while ring.delivered < (min(ring.aru, limit[0]) if e.me.node == 1 else ring.aru):
            ring.delivered += 1
            deliver(e, ring, ring.packets[ring.delivered], installing)

    with SimCluster(3) as cluster:
        cluster.settle()
        core, sent = cluster[1].core, []
        limit[0] = first = core.engine.ring.delivered
        monkeypatch.setattr(delivery, "deliver", slowly)
        for _ in range(3):
            sent.append(cluster[1].clock())
            cluster[2].send(b"x")
            for _ in range(10):
                cluster.advance(0.05)
                basis = core.lease_basis
        assert core.engine.lease_basis > sent[2]
        assert basis < sent[0] + 50_000
        limit[0] = first + 1  # it stays behind, as under load
        cluster.advance(0.5)
        assert basis < core.lease_basis < sent[1]
        limit[0] = first + 3
        cluster.advance(0.5)
        assert core.lease_basis == core.engine.lease_basis
