"""A ``vsyncd`` that imports its modules, and starts when the writer of a named pipe closes it."""

import sys
from pathlib import Path

import dlm.node.service  # noqa: F401 - the daemon would import it after the wait
from vsync.daemon import main

if __name__ == "__main__":
    pipe, *arguments = sys.argv[1:]
    Path(pipe).read_bytes()
    sys.exit(main(arguments))
