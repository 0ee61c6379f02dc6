"""``vsyncd`` whose stores hang while the file ``STATE_DIR.hung`` exists, or with ``.blocks`` only for blocks."""

import sys
import time

from vsync import daemon
from vsync.runtime.storage.store_file import StoreFile

commit = StoreFile._commit


def hanging_commit(self, db, write, *arguments):
    signs = (".hung", ".blocks") if write.blocks else (".hung",)
    while any(self._stem.parent.with_suffix(sign).exists() for sign in signs):
        time.sleep(0.02)
    commit(self, db, write, *arguments)


if __name__ == "__main__":
    StoreFile._commit = hanging_commit
    sys.exit(daemon.main(sys.argv[1:]))
