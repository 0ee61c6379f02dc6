"""What a recovery does with job records, counters, tooz groups and lockspaces.

This module is a ``vsync.monitoring.extension.StoredFacts``, which describes its functions.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from dlm.node.facts import DISKS, doubt_text
from dlm.protocol import fact_rows
from dlm.protocol.arguments import MAX_NAME, MAX_SPACE_NAME
from dlm.protocol.fact_rows import (
    BUSY,
    CHANGED,
    CLOSING,
    KEPT,
    NO_SPACE,
    TOO_LONG,
    TOO_MANY,
    UNCERTAIN,
    PinRow,
    SpaceRow,
)
from dlm.table.copies.stored_facts import STORE
from dlm.table.facts import DOUBT, LOSS_RECORDS
from dlm.table.facts.lineage import lineage_of
from dlm.table.grants.pins import Purpose
from dlm.table.lockspace_options import Options
from dlm.table.messages import key_of, split_key
from dlm.types.names import name_bytes, name_text
from dlm.types.recipe_names import JOB, stored_for
from vsync.client.client import Client
from vsync.errors import RequestFailed, VsyncError
from vsync.helpers.shapes import unpacked
from vsync.monitoring.extension import FactItem, FactKind, FactRefusal

__all__ = ["STORE", "counter_row", "describe", "doubt", "end_doubt", "install", "key_for", "lineage", "with_owner"]

PAUSE_S = 0.02  #: before a request is repeated. It is short, because a name in use is free only for moments.
REPLY_S = 10.0  #: the shortest wait for a reply, since without one the result is unknown

_Rows = Mapping[bytes, bytes | None]

_COUNTER, _GROUP = b"/counter", b"tooz/group/"
_TRANSIENT = frozenset({BUSY, CLOSING, KEPT})
_REASONS = {
    BUSY: "the job is running, or another program has a lock on its name: stop the program that dlm show names",
    CHANGED: "a program has changed it since it was shown: stop the programs that use it",
    CLOSING: "its lockspace is being released: repeat the command",
    KEPT: "it has kept locks, which rule out STONITH and recovery: stop their programs first",
    NO_SPACE: "its lockspace does not exist or could not be installed: recover or create that first",
    TOO_LONG: "its value is longer than the value_limit of its lockspace: recover the lockspace too",
    TOO_MANY: "there are too many lockspaces: make room with dlm space release",
    UNCERTAIN: "the node dropped out of the cluster, so it may have been installed and used since: check its value",
}


# -- rows


def describe(rows: Mapping[bytes, bytes]) -> Iterator[FactItem]:
    """Yield an item for each row but those that record a loss."""
    for key in sorted(rows.keys() - LOSS_RECORDS):
        try:
            row = fact_rows.read(key, rows[key])
        except ValueError as error:
            yield FactItem(key, "invalid", "", name_text(key), None, str(error))
            continue
        assert row is not None
        yield _space_item(key, row) if isinstance(row, SpaceRow) else _pin_item(key, row)


def _space_item(key: bytes, row: SpaceRow) -> FactItem:
    fields = {"group": row.gid, "mode": f"{row.permissions:03o}", "value_limit": row.value_limit}
    fields |= {name: str(value).lower() for name, value in Options(*row.options).row().items() if value}
    words = ", ".join(f"{name} = {value}" for name, value in fields.items())
    return FactItem(key, "lockspace", key.decode(), key.decode(), row.uid, words)


def _pin_item(key: bytes, row: PinRow) -> FactItem:
    (space, name), owner = split_key(key), row.account % len(fact_rows.USERS)
    purpose, value = Purpose.of(name), name_text(row.value)
    if purpose is Purpose.GROUP:
        words = "exists" if value else "does not exist"
        return FactItem(key, "group", space, name_text(name.removeprefix(_GROUP)), None, words)
    if purpose is Purpose.COUNTER and stored_for(name, row.value) != JOB:
        return FactItem(key, "counter", space, name_text(name.removesuffix(_COUNTER)), owner, value or "no value")
    return FactItem(key, "job", space, name_text(name), owner, value or "no run is recorded")


def key_for(kind: FactKind, name: str, space: str = "default") -> bytes:
    """Return the key of a counter, a job record or a lockspace."""
    if kind not in ("counter", "job", "lockspace"):
        raise ValueError(f"only counters, jobs and lockspaces can be named, not {kind!r}")
    space = name if kind == "lockspace" else space
    if not 1 <= len(space.encode()) <= MAX_SPACE_NAME or "\0" in space:
        raise ValueError(f"the name of a lockspace must have 1..{MAX_SPACE_NAME} bytes of text")
    if kind == "lockspace":
        return space.encode()
    suffix = _COUNTER if kind == "counter" else b""
    if not 1 <= len(name_bytes(name)) <= MAX_NAME - len(suffix):
        raise ValueError(f"the name of a {kind} must have 1..{MAX_NAME - len(suffix)} bytes")
    return key_of(space, name_bytes(name) + suffix)


def counter_row(key: bytes, value: int, existing: bytes | None, owner: int) -> bytes:
    """Return the row of a counter with this value."""
    if 0 not in key or Purpose.of(split_key(key)[1]) is not Purpose.COUNTER:
        raise ValueError("the key is not that of a counter")
    old = fact_rows.read(key, existing)
    account = old.account if isinstance(old, PinRow) else Purpose.COUNTER.account(_user(owner))
    return fact_rows.packed(PinRow(account, b"%d" % value))


def with_owner(key: bytes, row: bytes, owner: int) -> bytes:
    """Return the same row with another owner."""
    old = fact_rows.read(key, row)
    assert old is not None
    if isinstance(old, SpaceRow):
        return fact_rows.packed(old._replace(uid=_user(owner)))
    return fact_rows.packed(old._replace(account=Purpose.of(split_key(key)[1]).account(_user(owner))))


def _user(uid: int) -> int:
    if uid not in fact_rows.USERS:
        raise ValueError(f"{uid} is not a user id")
    return uid


def doubt(rows: Mapping[bytes, bytes]) -> str:
    """Return why these rows are in doubt."""
    if DOUBT not in rows:
        return ""
    try:
        return doubt_text(name_text(unpacked(rows[DOUBT], (int, bytes))[1]))
    except ValueError:
        return doubt_text("of a loss whose record is corrupt")


def lineage(rows: Mapping[bytes, bytes]) -> int:
    """Return the number of the ring in which these rows have had their last loss, or 0."""
    return lineage_of(rows).ring


# -- requests


def install(
    client: Client,
    rows: _Rows,
    timeout: float,
    on_progress: Callable[[int], object] | None = None,
    before: Mapping[bytes, bytes] | None = None,
) -> dict[bytes, FactRefusal]:
    """Install the lockspaces, and then the pins. A pin stays out of a lockspace that may have the wrong owner."""
    refused: dict[bytes, FactRefusal] = {}
    valid = []
    for key in sorted(rows.keys() - LOSS_RECORDS):
        try:
            row = fact_rows.read(key, rows[key])
            valid.append((key, None if row is None else fact_rows.packed(row)))
        except ValueError as error:
            refused[key] = FactRefusal("invalid", f"the row is invalid: {error}")
    sender = _Sender(client, timeout, on_progress, before)
    codes = sender.send({key: row for key, row in valid if 0 not in key})
    missing = {key for key in (*refused, *codes) if 0 not in key}
    codes |= {key: NO_SPACE for key, _ in valid if 0 in key and split_key(key)[0].encode() in missing}
    codes |= sender.send({key: row for key, row in valid if 0 in key and key not in codes})
    return refused | {key: FactRefusal(code, _REASONS.get(code, code)) for key, code in codes.items()}


def end_doubt(client: Client, timeout: float) -> bool:
    """Return whether the facts were in doubt."""
    end, had_doubt = time.monotonic() + timeout, False
    while True:
        try:
            accepted = _call(client, "accept_loss", {}, timeout)["accepted"]
        except RequestFailed as error:
            if error.code not in ("lost", "no_quorum"):
                raise
            had_doubt |= error.code == "lost"
        else:
            had_doubt |= accepted is not None
            if accepted is not False:
                return had_doubt
        _pause(end, timeout)


class _Sender:
    """Sends one portion at a time, so that the requests of programs come between them."""

    def __init__(
        self, client: Client, timeout: float, on_progress: Callable[[int], object] | None, before: _Rows | None
    ) -> None:
        self._client, self._timeout, self._on_progress = client, timeout, on_progress
        self._before, self._installed = before, 0

    def send(self, rows: _Rows) -> dict[bytes, str]:
        """Return the codes of the refused rows. Those that may succeed later are repeated until the timeout."""
        codes = self._send_once(rows)
        end = time.monotonic() + self._timeout
        while (again := {key: rows[key] for key in codes if codes[key] in _TRANSIENT}) and time.monotonic() < end:
            time.sleep(PAUSE_S)
            codes = {key: code for key, code in codes.items() if key not in again} | self._send_once(again)
        return codes

    def _send_once(self, rows: _Rows) -> dict[bytes, str]:
        codes: dict[bytes, str] = {}
        for portion in _portions(rows.items()):
            refused = self._send_portion(portion)
            codes |= refused
            self._installed += len(portion) - len(refused)
            if self._on_progress is not None:
                self._on_progress(self._installed)
        return codes

    def _send_portion(self, portion: list[tuple[bytes, bytes | None]]) -> dict[bytes, str]:
        end, is_repeat = time.monotonic() + self._timeout, False
        expected = [] if self._before is None else [fact_rows.digest(self._before.get(key)) for key, _ in portion]
        args = {"rows": portion, "expected": expected}
        while True:
            try:
                reply = _call(self._client, "install_facts", {**args, "repeat": is_repeat}, self._timeout)
            except RequestFailed as error:
                if error.code != "lost":
                    raise
                reply, is_repeat = {}, True
            if "refused" in reply:
                return dict(reply["refused"])
            _pause(end, self._timeout, reply.get("retry") == DISKS)


def _portions(rows: Iterable[tuple[bytes, bytes | None]]) -> Iterator[list[tuple[bytes, bytes | None]]]:
    portion: list[tuple[bytes, bytes | None]] = []
    size = 0
    for row in rows:
        size += fact_rows.size_of(*row)
        if len(portion) == fact_rows.PORTION_ROWS or size > fact_rows.PORTION_BYTES:
            yield portion
            portion, size = [], fact_rows.size_of(*row)
        portion.append(row)
    if portion:
        yield portion


def _call(client: Client, verb: str, args: Mapping[str, Any], timeout: float) -> Any:
    """A request without a reply is not repeated, because it may still take effect."""
    if "dlm" not in client.channel.welcome["services"]:
        raise VsyncError("this node runs no lock service, so it has no job records, counters or lockspaces")
    try:
        return client.channel.call("dlm", verb, args, max(timeout, REPLY_S))
    except TimeoutError:
        text = "the cluster has not confirmed the change in time, but may still make it: see vsync check"
        raise VsyncError(text) from None
    except RequestFailed as error:
        if error.code != "unknown_verb":
            raise
        text = f"job records, counters and lockspaces cannot be installed before you upgrade {client.node}"
        raise RequestFailed("older_node", text) from None


def _pause(end: float, timeout: float, is_for_disks: bool = False) -> None:
    if time.monotonic() >= end:
        cause = (
            "most disks store nothing" if is_for_disks else "the node has no lock table in a stable primary view"
        )
        raise VsyncError(
            f"the cluster has not made the change within {timeout:g} s, because {cause}: see vsync check"
        )
    time.sleep(PAUSE_S)
