"""The options of ``python -m tests.sim ring`` and ``python -m tests.sim locks``."""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence

from tests.lab.ring.simulator.options import SECOND, Options, draw, usual_nodes
from tests.lab.ring.simulator.run import Result, run
from tests.lab.ring.tools.seeds import Plugins, bounds, counts, coverage, hunt
from tests.lab.ring.tools.shrink import parse, shrink, spell
from tests.lab.ring.trace import story
from vsync.helpers.option_types import SEED, duration, whole


def main(argv: Sequence[str] | None, prog: str, plugins: Plugins) -> int:
    """Run seeds. Return 0 if every rule held, 1 if one was broken, 2 for wrong arguments.

    ``plugins(seed)`` makes new plug-ins for a run.
    """
    args = _parse(argv, prog)
    chaos = None if args.seconds is None else round(args.seconds * SECOND)
    silence = round(args.silence * SECOND)
    if args.seeds is not None:
        return _hunt(args, prog, plugins, chaos, silence)
    options = args.options or draw(args.seed, args.nodes or usual_nodes(args.seed), chaos, silence)
    print(f"seed {options.seed}, options: {' '.join(options.lines())}", flush=True)
    result = run(options, plugins(options.seed), None if args.trace else 4_000)
    if args.trace:
        print("\n".join(story(result.trace, options.nodes, 10**9, frames=True)))
    if args.coverage:
        print("\n".join(coverage(result.fired)))
    if result.violation is None:
        print(result.line(), flush=True)
        return 0
    again = f"--options {spell(options)}" if args.options else _again(args.seed, args)
    if args.shrink is not None:
        result = shrink(options, plugins, args.shrink, lambda line: print(f"shrink: {line}", flush=True))
        again = f"--options {spell(result.options)}"
    _tell(result, prog, again)
    return 1


def _hunt(args: argparse.Namespace, prog: str, plugins: Plugins, chaos: int | None, silence: int) -> int:
    """Run many seeds, and print the timeline of the first that fails."""
    until = None if args.budget_seconds is None else time.monotonic() + args.budget_seconds
    total = hunt(
        range(args.seeds[0], args.seeds[1] + 1),
        args.nodes,
        plugins,
        chaos=chaos,
        silence=silence,
        jobs=args.jobs,
        until=until,
        keep_going=args.keep_going,
        told=(lambda line: print(line, flush=True)) if args.verbose else None,
    )
    if args.coverage:
        print("\n".join(coverage(total.fired)))
    if args.health:
        print("\n".join(counts(total.counted)))
    if args.bounds:
        print("\n".join(bounds(total.measured)))
    if total.failed:
        seed = total.failed[0]
        options = draw(seed, args.nodes or usual_nodes(seed), chaos, silence)
        print(f"seed {seed}, options: {' '.join(options.lines())}")
        _tell(run(options, plugins(seed)), prog, _again(seed, args))
    print(total.line())
    return 1 if total.failed else 0


def _again(seed: int, args: argparse.Namespace) -> str:
    """Return the arguments that repeat the run of this seed."""
    seconds = "" if args.seconds is None else f" --seconds {args.seconds}"
    silence = f" --silence {args.silence}" if args.silence else ""
    nodes = f" --nodes {args.nodes}" if args.nodes else ""
    return f"--seed {seed}{nodes}{seconds}{silence}"


def _parse(argv: Sequence[str] | None, prog: str) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog=f"python -m {prog}",
        description="Whole clusters under a virtual clock: chaos, healing, and checkers after every event.",
    )
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--seed", type=SEED, default=1, help="run this seed (default 1)")
    which.add_argument("--seeds", type=_range, metavar="A..B", help="run the seeds A to B, both included")
    which.add_argument("--options", type=_options, metavar="K=V,...", help="a run as --shrink spells it")
    parser.add_argument("--nodes", type=whole(1, 16), help="number of nodes, 1 to 16 (default: by the seed)")
    parser.add_argument(
        "--seconds", type=duration(), help="virtual seconds of chaos (default: drawn from the seed)"
    )
    parser.add_argument(
        "--silence",
        type=duration(),
        default=0.0,
        metavar="SECONDS",
        help="with --seed or --seeds: the network also stands still for up to so long, then delivers everything "
        "(shorter in a run with shorter timers)",
    )
    parser.add_argument(
        "--budget-seconds", type=duration(endless=True), help="start no further seed after so much real time"
    )
    parser.add_argument(
        "--jobs", type=whole(1, 1024), default=1, help="with --seeds: so many processes (default 1)"
    )
    parser.add_argument("--keep-going", action="store_true", help="with --seeds: go on after a failure")
    parser.add_argument("--coverage", action="store_true", help="print which frames met a nested fault")
    parser.add_argument("--health", action="store_true", help="with --seeds: count sick hosts and healthy time")
    parser.add_argument("--bounds", action="store_true", help="with --seeds: how close the runs came to each bound")
    parser.add_argument(
        "--shrink",
        type=duration(endless=True),
        nargs="?",
        const=60.0,
        metavar="SECONDS",
        help="with --seed: look for a shorter run that fails alike, for so much real time (default 60)",
    )
    parser.add_argument("--trace", action="store_true", help="print every event, frames too")
    parser.add_argument("--verbose", action="store_true", help="with --seeds: one line per seed")
    return parser.parse_args(argv)


def _options(text: str) -> Options:
    try:
        return parse(text)
    except (ValueError, OverflowError) as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def _range(text: str) -> tuple[int, int]:
    first, separator, last = text.partition("..")
    try:
        low, high = int(first), int(last)
    except ValueError:
        low, high = 1, 0
    if not separator or low > high:
        raise argparse.ArgumentTypeError(f"{text!r} is not a range like 1..200")
    return SEED(first), SEED(last)


def _tell(result: Result, prog: str, again: str) -> None:
    """Print the timeline of a broken rule, and how to see it again."""
    print("\n".join(story(result.trace, result.options.nodes)))
    print()
    print(f"BROKEN {result.violation}")
    print(result.line())
    print(f"again: python -m {prog} {again}", flush=True)
