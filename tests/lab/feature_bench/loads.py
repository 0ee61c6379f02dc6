"""The rows in which callers repeat one operation."""

from __future__ import annotations

from typing import NamedTuple

KEYS = 1000  #: of a dictionary
VALUE_BYTES = 64  #: of an entry or a message
ADDRESS = "10.0.0.7:8000"  #: the data of a registration
GROUP = 100  #: keys that share a prefix
PORTION = 1000  #: of counters, which one turn creates well within the time limit of a command


class Load(NamedTuple):
    """Callers that repeat a recipe. They are spread over the programs, and the programs over the nodes."""

    recipe: str
    arguments: tuple[float, ...] = ()
    callers: int = 1
    programs: int = 0  #: 0 means one for each node
    hold_s: float = 0
    holders: int = 0  #: a turn fails if more callers hold at the same time; 0 means no limit
    background: str = ""  #: a recipe that the second program runs meanwhile, with the same arguments
    is_everywhere: bool = False  #: all programs but the first run the background
    setup: tuple[Load, ...] = ()  #: turns that precede the first round, and are not counted
    length: float = 1  #: of a turn, as a multiple of the usual one
    repeats: int = 0  #: replaces the length where all callers must stop after the same operation
    weight: float = 1  #: what one operation of one caller adds to the result
    durable: bool = False  #: our nodes sync to the disk too, so no peer has its log in memory
    is_isolated: bool = False  #: it needs new servers, because its data would slow down other rows or fill a quota
    needs: str = ""  #: a method of the dictionary, without which an older checkout is left out


def _of_dictionary(load: Load) -> Load:
    """Create the dictionary beforehand, because all nodes report to each other while it is new."""
    return load._replace(setup=(Load("write", repeats=1),), durable=True)


def _among_keys(count: int) -> Load:
    groups = count // GROUP
    setup = (Load("fill_prefixes", (groups,), repeats=1),)
    return Load("read_prefix", (groups,), setup=setup, durable=True, is_isolated=count > KEYS, needs="watch")


def _watched(background: str, watches: int, length: float = 1) -> Load:
    return _of_dictionary(Load("notify", (watches,), background=background, length=length, needs="watch"))


def _among_counters(count: int) -> Load:
    setup = tuple(
        Load("create_counters", (first, first + PORTION), callers=50, programs=1, repeats=1)
        for first in range(0, count, PORTION)
    )
    return Load("count_any", (count,), setup=setup, durable=True, is_isolated=count > PORTION)


USUAL_LOADS = {
    "lock": Load("lock"),
    "lock-15": Load("lock", callers=15),
    "lock-contended": Load("contend", callers=12, hold_s=0.001, holders=1),
    "lock-handover": Load("contend", callers=12, holders=1),
    "try-lock": Load("try_lock", background="keep_locked"),
    "readers": Load("read_or_write", (0.05,), callers=30, hold_s=0.001),
    "convert": Load("convert", background="keep_replicated"),
    "value": Load("update_value", background="keep_replicated"),
    "multi-2": Load("lock_all", (2,)),
    "multi-100": Load("lock_all", (100,)),
    "session": Load("connect_and_lock"),
    "semaphore-10": Load("semaphore", (10,), callers=30, hold_s=0.001, holders=10, length=2),
    "semaphore-full": Load("semaphore", (100,), callers=3, hold_s=0.001, holders=1, background="leave_one_permit"),
    "barrier-3": Load("barrier", (3,), callers=3, repeats=60, weight=1 / 3),
    "barrier-30": Load("barrier", (30,), callers=30, repeats=15, weight=1 / 30),
    "election": Load("campaign", callers=3, hold_s=0.001, holders=1),
    "election-handover": Load("campaign", callers=3, holders=1),
    "leader": Load("ask_for_leader", background="lead"),
    "message": Load("send", (1,), background="listen"),
    "message-100": Load("send", (100,), background="listen", weight=100),
    "once-due": Load("once_per", (1,), durable=True),
    "once-done": Load("once_per", (0,), durable=True),
    "counter": Load("count", durable=True),
    "counter-12": Load("count", callers=12, programs=12, durable=True),
    "counter-value": Load("read_counter", durable=True),
    "dict-write": _of_dictionary(Load("write")),
    "dict-write-12": _of_dictionary(Load("write", callers=12, programs=12)),
    "dict-read": _of_dictionary(Load("read")),
    "dict-commit": _of_dictionary(Load("commit", (10,), needs="commit")),
    "dict-modify": _of_dictionary(Load("modify", needs="modify")),
    "dict-modify-3": _of_dictionary(Load("modify", callers=3, needs="modify")),
    "dict-prefix-1000": _among_keys(1000),
}
#: These take long, so only ``--only`` selects them.
EXTRA_LOADS = {
    "semaphore-1000": Load("semaphore", (1000,), callers=300, hold_s=0.1, length=3),
    "members-everywhere": _of_dictionary(Load("write_to_all", background="follow", is_everywhere=True)),
    "notify-10": _of_dictionary(Load("notify", (10,), background="await_changes")),
    "notify-100": _of_dictionary(Load("notify", (100,), background="await_changes", length=3)),
    "watch-10": _watched("watch_as_members", 10),
    "watch-100": _watched("watch_as_members", 100, length=3),
    "watch-shared-100": _watched("watch_one_copy", 100, length=3),
    "watch-programs-100": _watched("watch_as_members", 1, length=3)._replace(programs=101, is_everywhere=True),
    "registry-100": Load("register", (100,), background="observe", length=3, weight=2),
    "registry-programs-100": Load(
        "register", (1,), programs=101, background="observe", is_everywhere=True, length=3, weight=2
    ),
    "dict-prefix-100000": _among_keys(100_000),
    "large-16k": _of_dictionary(Load("write", (16 << 10, 256), length=3)),
    "large-256k": _of_dictionary(Load("write", (256 << 10, 16), length=3)),
    "counters-1000": _among_counters(1000),
    "counters-100000": _among_counters(100_000),
    "tooz-read-10": Load("read_capabilities", (10,), background="fill_group"),
    "tooz-read-100": Load("read_capabilities", (100,), background="fill_group"),
    "tooz-update-10": Load("update_capabilities", (10,), background="fill_group"),
    "tooz-update-100": Load("update_capabilities", (100,), background="fill_group"),
}
LOADS = USUAL_LOADS | EXTRA_LOADS
