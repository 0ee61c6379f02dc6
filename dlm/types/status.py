"""The part of the status that is the lock service's: ``services.dlm``."""

from __future__ import annotations

from typing import NotRequired, TypedDict

from dlm.types.status_rows import Blocker, RecipeWait, WaitReason


class ServiceFinding(TypedDict):
    """What a service wants ``vsync check`` to report."""

    level: str
    cause: str
    check: NotRequired[str]
    code: NotRequired[str]
    remedy: NotRequired[str]
    command: NotRequired[str]  #: if the remedy is a command for this node


class Draining(TypedDict):
    since_us: int
    by: str


class TableOrigin(TypedDict):
    """Where this node's lock table came from."""

    #: ``running``, ``saved`` or ``new``; or why it started empty: ``not_saved``, ``outdated``, ``no_proof``
    code: str
    text: str


class FencingRow(TypedDict):
    """An incarnation that has failed and is still to be fenced."""

    node: int
    name: str
    incarnation: int
    spaces: list[str]
    since_us: int
    actor: int | None
    step: str | None
    due_us: int | None
    attempts: int
    given_up: int
    exit: int | None
    said: str


class LongestWait(TypedDict):
    """In the lockspace ``default`` it has all keys of ``rows.Wait``, with the name as text."""

    space: str
    waited_us: int
    name: NotRequired[str]
    by: NotRequired[list[Blocker]]
    recipe: NotRequired[RecipeWait]
    job: NotRequired[bool]


class Waiting(TypedDict):
    waiters: int
    longest_wait: LongestWait | None
    #: The same without the standby candidates of elections, which wait by design.
    longest_blocked: LongestWait | None


class LockStatus(Waiting):
    state: str
    notice: str
    findings: list[ServiceFinding]
    ring: str
    applied: int
    names: int
    private: int
    shared: int
    handover: int
    spaces: int
    handles: int
    keep_ms: int  #: 0: no lock is kept from now on
    kept: int  #: in the whole cluster, with the parked ones
    parked: int
    cleaning: bool
    outbox: int
    sent: int
    fast: int
    ignored: int
    checksum: str
    checked: int
    diverged: int
    deadlock_searches: int
    deadlocks: int
    grants: int
    refusals: dict[str, int]
    lost: int
    broken: int
    draining: Draining | None
    deferred: int
    waiting: list[WaitReason]
    fences: list[FencingRow]
    generation: int
    lease_left_ms: int
    grants_wait_ms: int
    #: ``None`` before the first primary view.
    table_origin: TableOrigin | None
