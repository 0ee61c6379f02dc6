"""Fuzz the decoders and the engine: see docs/fuzzing.md. Exit code 1 if something was found."""

from __future__ import annotations

import argparse
import logging
import re
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.fuzz import (  # noqa: F401
    client_targets,
    config_targets,
    join_targets,
    local_targets,
    network_targets,
    runner,
    state_targets,
)
from tests.fuzz.target import Target
from tests.fuzz.traffic import story

TARGETS = {re.sub(r"\B([A-Z])", r"-\1", kind.__name__).lower(): kind for kind in Target.__subclasses__()}


def main(argv: Sequence[str], prog: str) -> int:
    parser = argparse.ArgumentParser(f"python -m {prog}", description=__doc__)
    parser.add_argument("targets", nargs="*", help=f"default: {', '.join(TARGETS)}")
    parser.add_argument("--share", type=float, default=1, help="of the inputs of a full run (default: 1)")
    parser.add_argument("--seed", type=int, default=1, help="1 or more (default: 1)")
    parser.add_argument("--findings", type=Path, default=Path("fuzz-findings"), help="folder for failed cases")
    parser.add_argument("--repeat", type=Path, metavar="FILE", help="run one failed case, with its traceback")
    args = parser.parse_args(argv)
    names = [args.repeat.name.rpartition("-")[0]] if args.repeat else args.targets or list(TARGETS)
    if unknown := set(names) - set(TARGETS):
        parser.error(f"there is no target {min(unknown)!r}")
    if args.seed < 1 or not 0 < args.share < 1e6:
        parser.error("--seed and --share must be positive numbers")
    logging.disable()
    if args.repeat:
        with tempfile.TemporaryDirectory() as folder:
            TARGETS[names[0]](Path(folder)).run(args.repeat.read_bytes())
        return 0
    story()  # once for all targets
    runner.instrument()
    titles = "cases", "inputs", *runner.COLUMNS, "checksum", "CPU s"
    print(f"{'target':18}" + "".join(f"{title:>10}" for title in titles), flush=True)
    clean = [
        runner.fuzz(name, TARGETS[name], round(TARGETS[name].inputs * args.share), args.seed, args.findings)
        for name in names
    ]
    return 0 if all(clean) else 1
