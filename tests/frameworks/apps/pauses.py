"""Lets a test pause one request at a named point. The test and the servers share their working directory."""

import os
import time
from pathlib import Path


def request_pause(point):
    Path(f"pause-{point}").touch()


def is_paused(point):
    return os.path.exists(f"paused-{point}")


def resume(point):
    Path(f"paused-{point}").unlink(missing_ok=True)


def must_pause(point):
    """Return ``True`` for the first request that reaches the point after ``request_pause``."""
    try:
        os.rename(f"pause-{point}", f"paused-{point}")
    except FileNotFoundError:
        return False
    return True


def wait_for_resume(point):
    while is_paused(point):
        time.sleep(0.02)


def pause(point):
    if must_pause(point):
        wait_for_resume(point)
