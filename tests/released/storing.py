"""A program that keeps a dictionary open and counts, with either library: ``storing.py URL``.

A line of the input is the name of a function and its arguments in JSON. The answer is its result, or the type of
its exception.
"""

import json
import math
import sys

import dlm
import vsync

LIMIT_S = 60
NAME = "prices"


def main(url):
    with vsync.connect(url) as client, vsync.ReplicatedDict(client, NAME) as shared:
        counter = dlm.Client(url, patience=math.inf).counter("invoices")
        functions = {
            "add": lambda key, size=0: shared.set(key, bytes(size), timeout=LIMIT_S),
            "keys": lambda: "".join(sorted(shared.copy(timeout=LIMIT_S))),
            "has": lambda key: shared.peek(key) is not None,
            "resume": lambda: shared.resume(timeout=LIMIT_S),
            "count": lambda: counter.add(timeout=LIMIT_S),
        }
        for line in sys.stdin:
            name, *arguments = json.loads(line)
            try:
                result = functions[name](*arguments)
            except (vsync.VsyncError, dlm.DLMError) as error:
                result = type(error).__name__
            print(json.dumps(result), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
