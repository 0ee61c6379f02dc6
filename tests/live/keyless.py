"""``vsyncd`` without its demand for a key, so that a test's malformed frames reach the engine."""

import sys

from tests.timers import LiveCluster

COMMAND = [
    sys.executable,
    "-c",
    "import sys; from vsync.transport import config; config.check_key = lambda config, options: None;"
    "from vsync import daemon; sys.exit(daemon.main(sys.argv[1:]))",
]


class KeylessCluster(LiveCluster):
    def __init__(self):
        super().__init__(key=False)

    def _command(self, node):
        return [*COMMAND, "--config", str(node.config)]
