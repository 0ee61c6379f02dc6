"""What a verb takes, and the check of the requests of a strict session (``docs/ipc.md``). Pure.

A handler passes over an argument that it does not know, and takes any value for a flag. Both let a slip of a client
have another effect than it meant. All other values are checked by the handlers, for every session.
"""

from __future__ import annotations

import difflib
import reprlib
from collections.abc import Mapping, Sequence
from typing import Any

from vsync.errors import RequestFailed

#: Codes of refusals that a strict session gets as a push if its request has no reply.
SLIPS = frozenset({"unknown_argument", "unknown_verb", "unknown_service", "invalid"})
_LONGEST = 100  #: characters of an unknown name that a refusal repeats


class Arguments:
    """The arguments of one verb. ``values`` and ``flags`` are names with blanks between them.

    A flag is true, false, or one of its ``words``. ``records`` has the arguments that are lists of maps.
    ``grants``: only the reply says whether the client has a lock, so the request must ask for one.
    """

    def __init__(
        self,
        values: str = "",
        flags: str = "",
        *,
        words: Mapping[str, Sequence[str]] | None = None,
        records: Mapping[str, Arguments] | None = None,
        grants: bool = False,
    ) -> None:
        self.flags = frozenset(flags.split())
        self.records = records or {}
        self.names = self.flags.union(values.split(), self.records)
        self._words = words or {}
        self._grants = grants

    def check(self, rid: int, verb: str, args: Mapping[str, Any]) -> None:
        """Raise ``RequestFailed`` for the first slip in a request."""
        if not self.names.issuperset(args):
            raise self._unknown(verb, next(str(name)[:_LONGEST] for name in args if name not in self.names))
        for name in args:
            if name in self.flags and type(args[name]) is not bool and args[name] not in self._words.get(name, ()):
                allowed = " or ".join(("true", "false", *map(repr, self._words.get(name, ()))))
                text = f"{name} of {verb} must be {allowed}, not {reprlib.repr(args[name])}"
                raise RequestFailed("invalid", text, {"argument": name})
        for name in self.records:
            rows = args.get(name)
            for row in rows if isinstance(rows, list | tuple) else ():
                if isinstance(row, Mapping):
                    self.records[name].check(rid, f"a record of {verb}", row)
        if self._grants and not rid:
            raise RequestFailed("invalid", f"{verb} needs a rid above 0: only its reply says whether it is granted")

    def _unknown(self, verb: str, name: str) -> RequestFailed:
        nearest = difflib.get_close_matches(name, sorted(self.names), n=1, cutoff=0)
        hint = f"the closest match is {nearest[0]!r}" if nearest else "it takes no arguments"
        return RequestFailed("unknown_argument", f"{verb} has no argument {name!r}; {hint}", {"argument": name})
