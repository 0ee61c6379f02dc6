"""``python -m tests.lab.ring.groups.storm``"""

import sys

from tests.lab.ring.groups.storm.run import main

if __name__ == "__main__":
    sys.exit(main())
