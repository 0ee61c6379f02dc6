"""One use of a job record or a counter. It works with the library of the last release too."""

DAY_S = 86_400
CALL_S = 60


def run_job(locks, name="report", job=id, timeout=CALL_S, **options):
    """The clock stands still, so the job is due only if it has no record."""
    return locks.once_per(name, DAY_S, job, clock=lambda: DAY_S, timeout=timeout, **options)


def add(locks, timeout=CALL_S):
    with locks.counter("ids") as counter:
        return counter.add(timeout=timeout)
