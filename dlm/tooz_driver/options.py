"""What a URL and the arguments of ``get_coordinator`` say."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import SplitResult, parse_qs, quote

from tooz import ToozError

from vsync.helpers import url as urls
from vsync.helpers.timeouts import MAX_SECONDS


@dataclass(frozen=True, slots=True)
class Options:
    """docs/tooz.md explains them. Unknown ones are passed over, as services give those of other drivers."""

    url: str | None  #: for ``dlm.Client``
    space: str
    timeout: float
    keep: bool | None = None

    @classmethod
    def read(cls, url: SplitResult, given: Mapping[str, Any]) -> Options:
        """``given`` has the arguments, and the query as tooz reads it. Raises ``ToozError``, ``NotConnected``."""
        place, query = url.netloc + url.path, parse_qs(url.query)
        options: dict[str, Any] = urls.parse(f"vsync://{place or '/'}?{url.query}").options
        options |= {name: each[-1] for name, each in given.items() if each not in (query.get(name), [None])}
        if nodes := options.get("nodes"):  # Python, and so tooz, refuses an IPv6 address in a list before the ``?``
            if url.path.strip("/"):
                raise ToozError("the URL names both a socket and nodes; specify only one of the two")
            place = ",".join(filter(None, (url.netloc, str(nodes))))
        passed = "&".join(f"{name}={quote(str(options[name]))}" for name in ("key", "order") if name in options)
        address = f"vsync://{place}{'?' if passed else ''}{passed}" if place else None
        space = str(options.get("space", "default"))
        return cls(address, space, _seconds(options.get("timeout", 30)), _keep(options))


def _keep(options: Mapping[str, Any]) -> bool | None:
    word = str(options.get("keep")).lower()
    if word not in ("none", "true", "false"):
        raise ToozError(f"keep must be 'true' or 'false', not {options['keep']!r}")
    return None if word == "none" else word == "true"


def _seconds(given: Any) -> float:
    try:
        if 0 < float(given) <= MAX_SECONDS:
            return float(given)
    except (TypeError, ValueError):
        pass
    raise ToozError(f"timeout must be a number of seconds above 0 and up to {MAX_SECONDS}, not {given!r}")
