"""The addresses of daemons. All clients, commands and the tooz driver read them here.

/run/vsync/vsyncd.sock                      a daemon on this host
unix:///run/vsync/vsyncd.sock               the same; all after ``unix://`` is the path
vsync:///run/vsync/vsyncd.sock?NAME=VALUE   the same, with options and percent-encoding
vsync://a:7412,b,[::1]:7412?key=FILE        daemons on other hosts (docs/remote-clients.md)
"""

from __future__ import annotations

import os
from typing import NamedTuple

from vsync.errors import ConfigError, NotConnected
from vsync.helpers.pasted_keys import PASTED_KEY, is_pasted_key

DEFAULT_PORT = 7412
_CLIENT_ARGUMENTS = ("space", "create", "name", "patience", "reconnect", "dropped", "keep")
_FORMS = "use unix:///run/vsync/vsyncd.sock or a path, or vsync://HOST:PORT,HOST:PORT"


class Url(NamedTuple):
    """Either ``path`` or ``hosts`` is set."""

    path: str
    hosts: tuple[tuple[str, int], ...]
    options: dict[str, str]  #: what follows ``?``. Only the tooz driver accepts others than ``key`` and ``order``


def parse(url: str) -> Url:
    """Read an address. Raises ``NotConnected``, which says what is wrong with it."""
    if is_pasted_key(url):
        raise NotConnected(f"the address of vsyncd {PASTED_KEY}, or put a client key's text in VSYNC_CLIENT_KEY")
    url = stripped(url)
    if url != url.strip().strip("\"'"):  # as from a .env file; its reader would look for a daemon that is running
        raise NotConnected(f"{url!r} is not an address of vsyncd; remove the white space or the quotes around it")
    scheme, separator, rest = url.partition("://")
    if not separator:
        return Url(url, (), {})
    if scheme == "unix" and rest.startswith("/"):
        return Url(rest, (), {})
    if scheme != "vsync":
        raise NotConnected(f"{url} is not an address of vsyncd; {_FORMS}")
    try:
        return _vsync(rest)
    except ValueError as e:
        raise NotConnected(f"{url} is not an address of vsyncd: {e}; {_FORMS}") from None


def check_options(url: str) -> None:
    """Raise ``ConfigError`` for an option that a client would ignore, or ``NotConnected`` as ``parse`` does.

    That includes ``space``. A program that relied on it would lock in another lockspace than it intends.
    """
    address = parse(url)
    # Only vsync:// has options. After a plain path they would name a socket for which a client waits in vain.
    query = "" if stripped(url).startswith("vsync://") else address.path.partition("?")[2]
    is_misread = "=" in query and not (os.path.exists(address.path) or lacks_scheme(url))
    for name in [query.partition("=")[0]] if is_misread else address.options:
        if name in _CLIENT_ARGUMENTS:
            flag = ", or --space to a command" if name == "space" else ""
            raise ConfigError(f"a URL cannot have the option {name!r}; pass {name}= to dlm.Client instead{flag}")
        if name not in ("key", "order"):
            raise ConfigError(f"the URL has the unknown option {name!r}; its only options are 'key' and 'order'")
    if is_misread:
        raise ConfigError("only a vsync:// URL can have options; remove them from the path of the socket")


def stripped(url: str) -> str:
    """Remove the white space that a YAML block leaves around ``vsync://…``."""
    return url.strip() if url.lstrip().startswith("vsync://") else url


def lacks_scheme(url: str) -> bool:
    """True if this relative path was probably meant as ``vsync://HOST:PORT``."""
    try:
        return ":" in url.partition("?")[0] and bool(_vsync(url).hosts)
    except ValueError:
        return False


def _vsync(rest: str) -> Url:
    from urllib.parse import unquote  # takes milliseconds

    if "\0" in unquote(rest):
        raise ValueError("it contains the character U+0000")
    place, _, query = rest.partition("?")
    pairs = (pair.partition("=") for pair in query.split("&") if pair)
    options = {unquote(name): unquote(value) for name, _, value in pairs}
    if any(name.startswith("amp;") for name in options):
        raise ValueError("it contains &amp; from HTML or XML, where it needs a plain &")
    if options.get("order", "") not in ("", "listed", "random"):
        raise ValueError(f"order must be 'listed' or 'random', not {options['order']!r}")
    if place.startswith("/"):
        return Url(unquote(place), (), options)
    return Url("", tuple(map(host_and_port, place.removesuffix("/").split(","))), options)


def host_and_port(text: str) -> tuple[str, int]:
    """Read ``host``, ``host:port`` or ``[IPv6]:port``. Raises ``ValueError``."""
    host, colon, port = text.rpartition(":")
    if not colon or text.endswith("]"):
        host, port = text, str(DEFAULT_PORT)
    allowed = ".-_"
    if host.startswith("[") and host.endswith("]"):
        host, allowed = host[1:-1], ".-_:%"
    labels = host.removesuffix(".").split(".")
    if not (
        host.isascii() and all(c.isalnum() or c in allowed for c in host) and all(0 < len(x) < 64 for x in labels)
    ):
        raise ValueError(f"{host!r} is not a host")
    if not (port.isascii() and port.isdigit() and len(port) < 6 and 0 < int(port) < 65536):
        raise ValueError(f"{port!r} is not a port")
    return host, int(port)


def host_text(host: str, port: int) -> str:
    """Reverse ``host_and_port``."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
