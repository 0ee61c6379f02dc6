"""A program with the last release's library, which a test drives one expression at a time."""

import contextlib
import json
import subprocess

from tests.live.programs import python
from tests.released.cluster import LAST, version_of

LOOP = """
import json, sys, vsync
for line in sys.stdin:
    try:
        result = eval(line)
    except Exception as error:
        result = {"raised": type(error).__name__, "text": str(error)}
    print(json.dumps(result, default=repr), flush=True)
"""


class Raised(Exception):
    """The program has raised an exception. The text begins with its type."""


@contextlib.contextmanager
def old_program(old, prelude, *arguments):
    """Yield a function that evaluates an expression. Leaving the block kills the program."""
    with python("-P", "-c", prelude + LOOP, *arguments, env=old.env, stdin=subprocess.PIPE) as process:

        def evaluate(expression):
            print(expression, file=process.stdin, flush=True)
            result = json.loads(process.stdout.readline())
            if isinstance(result, dict) and "raised" in result:
                raise Raised(f"{result['raised']}: {result['text']}")
            return result

        assert evaluate("vsync.__version__") == version_of(LAST)
        yield evaluate
