"""``python -m tests.lab.locks.power_cuts``"""

import logging
import sys

from tests import forking
from tests.lab.locks.power_cuts.run import main

if __name__ == "__main__":
    forking.install()  # type: ignore[no-untyped-call]  # imports would take most of the time of a restart
    logging.disable(logging.WARNING)  # each crash costs locks and connections
    sys.exit(main())
