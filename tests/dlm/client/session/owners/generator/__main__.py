"""Run generated programs that share locks within one process, and print those that break a rule."""

import argparse
import logging
import sys

from tests.dlm.client.embedded import single_node
from tests.dlm.client.session.owners.generator.programs import compose
from tests.dlm.client.session.owners.generator.world import check


def seeds(text):
    first, _, last = text.partition("..")
    return range(int(first), int(last or first) + 1)


def main():
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("--seeds", type=seeds, default="1..200", metavar="A..B", help="a seed or a range of seeds")
    parser.add_argument("--show", action="store_true", help="also print the programs that pass")
    options = parser.parse_args()
    logging.disable(logging.WARNING)  # the programs lose locks on purpose
    failed = []
    with single_node() as node:
        for seed in options.seeds:
            if options.show:
                print(compose(seed))
            try:
                check(node, seed)
            except AssertionError as error:
                failed.append(seed)
                print(f"seed {seed}: {error}\n", flush=True)
    print(f"{len(options.seeds)} seeds, {len(failed)} failed", *failed)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
