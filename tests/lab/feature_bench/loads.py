"""The rows in which callers repeat one operation."""

from __future__ import annotations

from typing import NamedTuple

PROGRAMS = 3  #: each uses another node


class Load(NamedTuple):
    """Callers that repeat a recipe. They are spread over the first ``programs`` programs."""

    recipe: str
    arguments: tuple[float, ...] = ()
    callers: int = 1
    programs: int = PROGRAMS
    hold_s: float = 0
    holders: int = 0  #: a turn fails if more callers hold at the same time; 0 means no limit
    background: str = ""  #: a recipe that the second program runs meanwhile, with the same arguments
    length: float = 1  #: of a turn, as a multiple of the usual one
    repeats: int = 0  #: replaces the length where all callers must stop after the same operation
    weight: float = 1  #: what one operation of one caller adds to the result
    durable: bool = False  #: all systems sync to a real disk


LOADS = {
    "lock": Load("lock"),
    "lock-15": Load("lock", callers=15),
    "lock-contended": Load("contend", callers=12, hold_s=0.001, holders=1),
    "try-lock": Load("try_lock", background="keep_locked"),
    "readers": Load("read_or_write", (0.05,), callers=30, hold_s=0.001),
    "convert": Load("convert", background="keep_replicated"),
    "value": Load("update_value", background="keep_replicated"),
    "multi-2": Load("lock_all", (2,)),
    "multi-100": Load("lock_all", (100,)),
    "session": Load("connect_and_lock"),
    "semaphore-10": Load("semaphore", (10,), callers=30, hold_s=0.001, holders=10, length=2),
    "semaphore-1000": Load("semaphore", (1000,), callers=300, hold_s=0.1, length=3),
    "semaphore-full": Load("semaphore", (100,), callers=3, hold_s=0.001, holders=1, background="leave_one_permit"),
    "barrier-3": Load("barrier", (3,), callers=3, repeats=60, weight=1 / 3),
    "barrier-30": Load("barrier", (30,), callers=30, repeats=15, weight=1 / 30),
    "election": Load("campaign", callers=3, hold_s=0.001, holders=1),
    "leader": Load("ask_for_leader", background="lead"),
    "message": Load("send", (1,), background="listen"),
    "message-100": Load("send", (100,), background="listen", weight=100),
    "once-due": Load("once_per", (1,), durable=True),
    "once-done": Load("once_per", (0,), durable=True),
    "counter": Load("count", durable=True),
    "counter-12": Load("count", callers=12, durable=True),
    "dict-write": Load("write", durable=True),
    "dict-write-12": Load("write", callers=12, programs=1, durable=True),
    "dict-read": Load("read", durable=True),
}
