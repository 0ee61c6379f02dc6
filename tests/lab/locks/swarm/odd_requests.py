"""Requests that no library sends: any verb, with arguments that are missing, of a wrong type or out of range."""

from __future__ import annotations

from random import Random
from typing import Any

from dlm.node.requests.verbs import VERBS
from dlm.protocol.arguments import FLAGS
from dlm.protocol.modes import EX, NL

#: What msgpack can carry. No number is a valid lock delay or time-out that would outlast a run.
_ODD: tuple[Any, ...] = (
    None, True, False, 0, 1, -1, 7, (1 << 63) - 1, 1 << 63, (1 << 64) - 1, -(1 << 63), 1.5, float("nan"),
    "", "x", "*", "\0", "é" * 200, b"", b"\0", b"\xff", b"x" * 70_000,
    [], [[]], [None], [[b"x", 9]], [[b"x", 5], [b"x", 5]], {}, {"h": 1}, [{"h": []}], [{"h": 1, "value": 1}],
)  # fmt: skip
_WORDS = (
    "h", "space", "name", "mode", "value", "xid", "owner", "timeout_us", "fences", "no_quorum", "locks", "keep",
    "node", "pid", "session", "fence", "position", "limit", "prefix", "after", "contains", "fresh", "local", "on",
    "force", "exclusive", "permissions", "value_limit", "answer", "lock_delay_ms", "fencing", "recovery", "parent",
    "range", "secret", "move", "keep_us", "one_of", "in_order", *FLAGS, "max_hold_us", "amount", "start",
    "w", "fact", "permits", "identity", "label",
)  # fmt: skip
_ON_LOCKS = ("lock", "lock", "lock", "lock_all", "convert", "convert", "unlock", "unlock_all", "cancel")
_MORE: dict[str, dict[str, Any]] = {
    "space_create": {"permissions": 0o666, "value_limit": 64},
    "space_set": {"answer": "stable", "recovery": False, "lock_delay_ms": 0},
    "space_release": {"force": 0},
    "drain": {"on": None},
    "count": {"name": b"odd/counter", "amount": 1},
    "purge": {"pid": 101},
    "watch": {"w": 1},
    "unwatch": {"w": 1},
    "keep": {"secret": bytes(16)},
    "resume": {"secret": bytes(16), "move": 1},
}

_BAD = "invalid"
_PERMIT = {"name": b"q/permits", "mode": EX, "permits": 2}
_PARTY = {"name": b"q/barrier", "mode": NL, "parties": 2}
_TERM = {"name": b"q/leader", "mode": EX, "identity": "x"}
_RESUME = {"name": b"held", "secret": bytes(16), "move": 1}
#: Requests with exactly one fault, and the code of each refusal. Handle 1 is an ordinary lock, and 2 is unused.
MALFORMED: tuple[tuple[str, dict[str, Any], str], ...] = (
    ("lock", _PERMIT | {"mode": NL}, _BAD),
    ("lock", _PERMIT | {"permits": 1 << 20}, _BAD),
    ("lock", _PERMIT | {"name": b"q"}, _BAD),
    ("lock", _PARTY | {"mode": EX}, _BAD),
    ("lock", _PARTY | {"name": b"q"}, _BAD),
    ("lock", _PARTY | {"value": b"x"}, _BAD),
    ("lock", _TERM | {"name": b"q"}, _BAD),
    ("lock", _TERM | {"label": "x"}, _BAD),
    ("lock", _TERM | {"identity": "x" * 64}, _BAD),
    ("lock", {"name": b"q", "mode": EX, "label": ""}, _BAD),
    ("count", {"name": b"q/counter", "amount": 1 << 63}, _BAD),
    ("count", {"name": b"q", "amount": 1}, _BAD),
    ("pin", {"h": 1, "on": 1}, _BAD),
    ("install_facts", {"rows": [], "repeat": 1}, _BAD),
    ("install_facts", {"rows": [], "expected": [b"x"]}, _BAD),
    ("install_facts", {"rows": [(b"default", None)]}, _BAD),
    ("renew", {"h": 1, "max_hold_us": 1}, _BAD),
    ("unlock_all", {"locks": [{"h": 1}] * 20_000}, _BAD),
    ("resume", _RESUME | {"move": (1 << 63) - 1}, _BAD),
    ("resume", _RESUME | {"h": 1}, "exists"),
    ("auto_keep", {"secret": bytes(16)}, "not_supported"),
    ("space_set", {"space": "*", "fencing": True}, _BAD),
    ("space_set", {"answer": "never"}, _BAD),
    ("space_set", {"lock_delay_ms": 1 << 40}, _BAD),
    ("space_release", {"force": 3}, _BAD),
    ("drain", {"on": 1}, _BAD),
)


def draw_request(rng: Random, space: str, name: bytes, wrong: float) -> tuple[str, dict[str, Any]]:
    """Return a verb and its arguments. ``wrong``: the chance that some of them are spoilt.

    The others are right, or the first check would refuse every request.
    """
    verb = rng.choice([*VERBS, "no_such_verb"] if rng.random() < 0.5 else _ON_LOCKS)
    h, mode = rng.randint(1, 4), rng.randrange(6)
    args: dict[str, Any] = {"space": space, "h": h}
    if verb == "lock_all":
        args["locks"] = [[name, mode], [b"odd%d" % rng.randrange(3), mode]]
    elif verb == "unlock_all":
        args["locks"] = [{"h": h, "keep": True}, {"h": h + 1, "valblk": True, "value": b""}]
    elif verb in _ON_LOCKS:
        args |= {"name": name, "mode": mode} | rng.choice([{}, {}, {"keep": True}])
        args |= dict.fromkeys(rng.sample(sorted(FLAGS), rng.choice([0, 0, 1, 1, 2])), True)
        args |= (
            rng.choice([{}, {}, {"persistent": True}, {"orphan": True}, {"label": "x"}]) if verb == "lock" else {}
        )
        if verb == "cancel" and h % 2:
            verb, args = "unlock", {"h": h, "cancel": True}  # its other spelling
    else:
        args |= {"name": name, "node": rng.randint(1, 4), "session": 1, "fence": 1, "position": rng.randrange(30)}
        args |= _MORE.get(verb, {})
    if rng.random() < wrong:
        for word in rng.sample([*args, *rng.sample(_WORDS, 3)], rng.randint(1, 2)):
            args[word] = rng.choice(_ODD)
            if rng.random() < 0.1:
                del args[word]
    return verb, args
