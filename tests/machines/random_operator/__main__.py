"""Play seeded sequences of operations and mishaps on real daemons, and judge them. Needs root."""

import argparse
import sys
import tempfile
import time
import traceback
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path

from tests.machines.random_operator.operations import OPERATIONS
from tests.machines.random_operator.sequence import LENGTH, play, transport_of
from tests.machines.rig import MISSING, Rig


def seeds(text):
    ranges = [part.split("..") for part in text.split(",")]
    return [seed for ends in ranges for seed in range(int(ends[0]), int(ends[-1]) + 1)]


def run_seed(seed, length, folder, keep_all):
    """Print the seed's line. Return whether it has passed, and its operations."""
    rounds, fault, trace = [], "", ""
    with Rig(forks=True, init_timers=True) as rig:
        try:
            play(rig, seed, rounds, length)
        except Exception as error:  # noqa: BLE001 - the other seeds go on
            fault, trace = f"{type(error).__name__}: {error}".splitlines()[0], traceback.format_exc()
        seconds, path = time.monotonic() - rig.began, folder / f"seed-{seed}.txt"
        if fault or keep_all:
            folder.mkdir(parents=True, exist_ok=True)
            path.write_text(trace + rig.report(log_bytes=1_000_000))
    line = f"seed {seed} {transport_of(seed)} {seconds:.0f} s {'FAILED' if fault else 'ok'}: "
    print(line + " ".join(map("+".join, rounds)) + (f"\n  {fault}\n  see {path}" if fault else ""), flush=True)
    return not fault, [name for names in rounds for name in names]


def main():
    parser = argparse.ArgumentParser("python -m tests.machines.random_operator", description=__doc__)
    parser.add_argument("--seeds", type=seeds, default="0..3", help="such as 7, 0..99 or 3,10..12")
    parser.add_argument("--jobs", type=int, default=1, help="how many seeds run at the same time")
    parser.add_argument("--length", type=int, default=LENGTH, help="the least number of operations in a seed")
    parser.add_argument("--output", type=Path, help="the folder for transcripts; by default a new temporary one")
    parser.add_argument("--keep-all", action="store_true", help="also keep the transcripts of seeds that pass")
    options = parser.parse_args()
    if MISSING:
        parser.error(MISSING)
    folder = options.output or Path(tempfile.mkdtemp(prefix="random-operator-"))
    began, counts, failed = time.monotonic(), Counter(), []
    pool = ProcessPoolExecutor(options.jobs)
    try:
        runs = {
            pool.submit(run_seed, seed, options.length, folder, options.keep_all): seed for seed in options.seeds
        }
        for run in as_completed(runs):
            has_passed, names = run.result()
            counts.update(names)
            if not has_passed:
                failed.append(runs[run])
    finally:
        pool.shutdown(cancel_futures=True)
    for name in OPERATIONS:
        print(f"{counts[name]:5} {name}")
    print(f"{len(runs)} seeds in {time.monotonic() - began:.0f} s; failed: {sorted(failed) or 'none'}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
