"""What either release reads in a configuration: ``shared_settings.py FILE``."""

import json
import sys
from pathlib import Path

from vsync.config.file import load
from vsync.config.plugins import load_services


def shared_settings(path):
    """Return what the whole cluster shares, as JSON."""
    file = load(path, 1, state_dir=str(Path(path).with_name("state")))
    cluster = file.cluster
    assert load_services(cluster)  # they check their own tables
    nodes = [(peer.node, peer.name, peer.addresses, peer.votes) for peer in cluster.peers]
    tables = {name: table for name, table in cluster.sections.items() if name != "remote"}
    found = {"name": cluster.cluster, "transport": file.transport.kind, "nodes": nodes, "tables": tables}
    return json.dumps(found | cluster._settings.by_key())


if __name__ == "__main__":
    print(shared_settings(sys.argv[1]))
