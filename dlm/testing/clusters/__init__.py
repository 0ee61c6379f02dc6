"""Clusters for the tests of one's own programs (docs/pytest.md). They need no pytest.

``cluster`` has the verbs. ``memory`` carries them out in the simulator, and ``daemons`` on real processes.
"""

from dlm.testing.clusters.cluster import Cluster
from dlm.testing.clusters.daemons import DaemonCluster
from dlm.testing.clusters.memory import MemoryCluster
from vsync.testing.local_cluster import ClusterError

__all__ = ["Cluster", "ClusterError", "DaemonCluster", "MemoryCluster"]
