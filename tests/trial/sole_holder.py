"""A program whose lock nobody else requests. A failure may suspend that lock, but must not take it away."""

import math
import sys
from pathlib import Path

import dlm
from tests.trial.holders import Holder
from tests.trial.records import UNCONTENDED


def main(directory, name):
    """The lock has the program's name."""
    holder = Holder(Path(directory), name, dlm.Client(name=name, space=UNCONTENDED))
    holder.repeat(name, lambda: holder.hold(name, math.inf))


if __name__ == "__main__":
    main(*sys.argv[1:])
