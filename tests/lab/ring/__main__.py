"""``python -m tests.lab.ring --seed 7 --nodes 5``: replay a seed; ``--seeds 1..500``: hunt."""

import sys

from tests.lab.ring.simulator.plugin import no_plugins
from tests.lab.ring.tools.command import main

if __name__ == "__main__":
    sys.exit(main(None, "tests.lab.ring", no_plugins))
