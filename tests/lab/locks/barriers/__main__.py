"""``python -m tests.lab.locks.barriers``"""

import sys

from tests.lab.locks.barriers.seeds import main

if __name__ == "__main__":
    sys.exit(main())
