"""Remote programs that each hold one lock. They are forked, because a hundred interpreters start slowly."""

import gc
import math
import os
import sys
from pathlib import Path

import dlm
import vsync.ipc.remote.channel  # noqa: F401 - once for all holders
from tests.trial.program import Application

SAMPLE_S = 1


class Holder(Application):
    def pause(self, held):
        """Record a valid lock less often than an application does, but notice a suspension immediately."""
        if held.valid:
            held.lost.wait(SAMPLE_S)
        else:
            super().pause(held)


def _hold_forever(directory, name, connecting):
    holder = Holder(directory, name, dlm.connect(name=name))
    os.close(connecting)
    holder.repeat(name, lambda: holder.hold(name, math.inf))


def main(directory, *names):
    """Each holder's lock has the holder's name. They connect in turn, because a client skips a slow node."""
    gc.freeze()  # the children then copy few pages
    for name in names:
        connected, connecting = os.pipe()
        if os.fork() == 0:
            _hold_forever(Path(directory), name, connecting)
        os.close(connecting)
        os.read(connected, 1)
        os.close(connected)


if __name__ == "__main__":
    main(*sys.argv[1:])
