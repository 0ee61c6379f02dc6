"""The table in docs/limits.md has the numbers of the code."""

from __future__ import annotations

import re
from pathlib import Path
from pkgutil import resolve_name

from dlm.node.facts import QUOTA
from dlm.node.locks.handles import LOCKS_PER_NAME
from dlm.table.constants import MAX_PER_USER, MAX_SPACES
from dlm.table.facts import LEAST_BYTES
from vsync.ipc.room import OWN_DESCRIPTORS
from vsync.ipc.server import MAX_UNSENT, PAUSE_UNSENT
from vsync.runtime.process_setup import DESCRIPTORS
from vsync.services.states.catalog import WRITERS_KEPT
from vsync.services.states.quotas import LOW_ROOM
from vsync.store.blocks import RESERVE_BYTES
from vsync.types import limits
from vsync.types.views import MAX_MESSAGE

PAGE = (Path(__file__).parents[2] / "docs" / "limits.md").read_text()


def number(cell):
    found = re.search(r"(\d[\d,]*)( MiB)?", cell)
    return int(found[1].replace(",", "")) << (20 if found[2] else 0) if found else 0


def test_the_table_has_every_limit():
    shares = {name: (each.user, each.node) for name, each in vars(limits).items() if type(each) is limits.Limit}
    rows = [line.split("|") for line in PAGE.split("\n## ")[1].splitlines() if line.startswith("| ")][1:]
    assert {row[1].strip(): tuple(map(number, row[2:6])) for row in rows} == {
        "Connections (one per session)": (0, *shares.pop("CONNECTIONS"), limits.KEPT_CONNECTIONS),
        "Seconds for a new connection to send its greeting": (limits.GREETING_S, 0, 0, 0),
        "Locks (granted, waiting and persistent)": (0, *shares.pop("LOCKS"), 0),
        "[Lock memory](#lock-memory)": (0, *shares.pop("LOCK_MEMORY"), 0),
        "Locks on one name, with orphans. Long identities and data count up to three times": (
            0,
            0,
            LOCKS_PER_NAME,
            0,
        ),
        "Watches of elections, registries and shards": (0, *shares.pop("LOCK_WATCHES"), 0),
        "Lockspaces, cluster-wide": (0, MAX_PER_USER, MAX_SPACES, 0),
        "[Stored facts](#stored-facts), cluster-wide": (0, QUOTA, 0, 0),
        "Waiting requests": (limits.FREE_REQUESTS, *shares.pop("REQUESTS"), 0),
        "Bytes of [group memberships](process-groups.md)": (0, *shares.pop("GROUPS"), MAX_MESSAGE),
        "Group watches": (0, *shares.pop("WATCHES"), 0),
        "Messages queued for the ring": (0, limits.MESSAGES, 0, 0),
        "Bytes of messages queued for the ring": (0, limits.MESSAGE_BYTES, 0, 0),
        "Requests queued during an overload or a long event, such as a view change": (0, limits.POSTPONED, 0, 0),
        "Bytes of waiting remote requests that a lease renewal overtakes": (0, limits.READ_AHEAD, 0, 0),
        "Bytes that the client has not read (soft limit)": (PAUSE_UNSENT, 0, 0, 0),
        "Bytes that the client has not read (hard limit)": (MAX_UNSENT, 0, 0, 0),
        "Buffer memory of slow connections": (0, *shares.pop("MEMORY"), 0),
        "Seconds with unread bytes or an incomplete request": (limits.SLOW_S, 0, 0, 0),
    }
    assert not shares


#: By the beginning of a row of the first table: the numbers in it, each as a constant and the unit of the page.
SIZES = {
    "Lock name": [
        "dlm.protocol.arguments:MAX_NAME",
        "dlm.protocol.arguments:MAX_RECIPE_NAME",
        "dlm.libdlm.lockspace:RESNAME_MAXLEN",
    ],
    "Lockspace name": ["dlm.protocol.arguments:MAX_SPACE_NAME"],
    "Name of a group": ["vsync.services.groups.service:NAME_LIMIT"],
    "The `name` of a client": ["vsync.ipc.channel:MAX_CLIENT_NAME"],
    "[Value block]": ["dlm.protocol.arguments:VALUE_LIMIT/1024", "dlm.protocol.arguments:MAX_VALUE_LIMIT/1024"],
    "Lock delay": ["dlm.protocol.arguments:MAX_DELAY_MS/1000"],
    "Locks in one call": ["dlm.node.locks.multilocks:MAX_BATCH"],
    "Permits": ["dlm.recipes.semaphore:MAX_PERMITS"],
    "Parties": ["dlm.protocol.passage:MAX_PARTIES"],
    "Identity": ["dlm.recipes.election:MAX_IDENTITY"],
    "Period": ["dlm.types.periods:LONGEST_S/86400"],
    "Message": ["vsync.types.views:MAX_MESSAGE/1048576"],
    "`data`": ["vsync.services.groups.service:DATA_LIMIT", "vsync.services.groups.service:GROUP_DATA_LIMIT/1024"],
    "Unread events": ["vsync.client.inbox:MAX_UNREAD/1048576"],
    "Unread views": ["vsync.client.cluster_views:MAX_UNREAD_VIEWS"],
    "Replicated write": ["vsync.replicas.driver.steps:MAX_WRITE"],
    "Nodes": ["vsync.cli.demo:MAX_NODES", "vsync.types.node_list:MAX_BYTES/1024"],
    "Links and votes": ["vsync.types.node_list:MAX_LINKS", "vsync.types.node_list:MAX_VOTES"],
    "Seeds": ["vsync.cluster.keystore.wishes:MAX_SEEDS"],
    "`--expect`": ["vsync.cluster.keystore.autopilot:MOST_EXPECTED"],
    "Open inv": [
        "vsync.cluster.management.commands:MAX_INVITATIONS",
        "vsync.cluster.keystore.invitation:MAX_VALID_S/86400",
    ],
    "Client keys": ["vsync.ipc.remote.key_changes:MAX_KEYS"],
    "Configuration file": ["vsync.config.toml:MAX_MIB", "vsync.config.toml:MAX_DEPTH"],
    "Path of a socket": ["vsync.config.file:MAX_SOCKET_PATH"],
    "Backup file": ["vsync.backup.file:MAX_MIB"],
    "Recordings": [
        "vsync.helpers.files:MAX_RECORDING_MIB",
        "dlm.node.inspection.recording:MOST",
        "dlm.cli.record:MAX_UNWRITTEN",
    ],
}


def test_the_first_table_has_the_sizes_of_the_code():
    rows = [line.split("|") for line in PAGE.split("\n## ")[0].splitlines() if line.startswith("| ")]
    for beginning, constants in SIZES.items():
        (cell,) = (row[2] for row in rows if row[1].strip().startswith(beginning))
        stated = [int(text.replace(",", "")) for text in re.findall(r"\d[\d,]*", cell)]
        parts = [constant.partition("/") for constant in constants]
        assert stated[: len(parts)] == [resolve_name(name) / int(unit or 1) for name, _, unit in parts], beginning


def test_the_page_has_the_limits_of_states():
    text = " ".join(PAGE.split("\n## Replicated states\n")[1].split("\n## ")[0].split())
    rows = re.findall(r"\| ([\d,]+)(?: MiB)? \| `(\w+)` \|", text)
    assert {key: number(cell) for cell, key in rows} == limits.STATE_SETTINGS
    assert f"leave {RESERVE_BYTES >> 20} MiB" in text
    assert f"has {(RESERVE_BYTES + LOW_ROOM) >> 20} MiB free" in text
    assert f"{WRITERS_KEPT} members" in text


def test_the_page_has_the_charge_for_facts():
    assert f"at least {LEAST_BYTES} bytes" in PAGE
    assert f"{QUOTA // LEAST_BYTES:,}" in PAGE


def test_the_page_has_the_thresholds_of_a_memory_limit():
    assert tuple(map(int, re.findall(r"(?m)^\| (\d+) % ", PAGE))) == limits.MEMORY_PERCENTS


def test_a_daemon_has_descriptors_for_all_connections():
    assert f"{DESCRIPTORS:,}" in PAGE
    assert 2 * (limits.CONNECTIONS.node + limits.KEPT_CONNECTIONS) + OWN_DESCRIPTORS < DESCRIPTORS
