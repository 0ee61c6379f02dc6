"""``python -m tests.lab.locks.money``"""

import sys

from tests.lab.locks.money.run import main

if __name__ == "__main__":
    sys.exit(main())
