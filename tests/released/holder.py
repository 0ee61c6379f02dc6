"""A program that holds many locks in one session: ``holder.py URL PREFIX COUNT kept|default``.

It prints their fencing tokens, and then their state for each line of input. At the end of the input it fails if a
lock has been lost.
"""

import json
import sys
from collections import Counter
from contextlib import closing

import dlm

url, prefix, count, kind = sys.argv[1:]

with closing(dlm.connect(url, keep=True if kind == "kept" else None)) as locks:
    names = [f"{prefix}/{number}" for number in range(int(count))]
    held = {name: locks.acquire(name, timeout=90) for name in names}
    assert all(each.kept == (kind == "kept") for each in held.values())
    print(json.dumps({name: each.fence for name, each in held.items()}), flush=True)
    for _ in sys.stdin:
        lost = Counter(each.lost.reason for each in held.values() if each.lost.is_set())
        print(json.dumps({"valid": all(each.valid for each in held.values()), "lost": lost}), flush=True)
    assert not any(each.lost.is_set() for each in held.values())
