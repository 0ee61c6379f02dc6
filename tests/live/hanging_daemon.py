"""``vsyncd`` whose writes of facts hang while the file ``STATE_DIR.hung`` exists."""

import sys
import time

from vsync import daemon
from vsync.runtime.store_file import StoreFile

commit = StoreFile._commit


def hanging_commit(self, *arguments):
    while self._stem.parent.with_suffix(".hung").exists():
        time.sleep(0.02)
    commit(self, *arguments)


if __name__ == "__main__":
    StoreFile._commit = hanging_commit
    sys.exit(daemon.main(sys.argv[1:]))
