"""``python -m tests.lab.locks.semaphores``"""

import sys

from tests.lab.locks.semaphores.seeds import main

if __name__ == "__main__":
    sys.exit(main())
