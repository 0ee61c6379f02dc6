"""The commands still print each field of ``--json`` that the last release prints, with the same type.

``documented.json`` has the command lines in the order in which they ran on a new cluster of one node. In a path,
``[]`` stands for any item of a list and ``*`` for a numeric key. An empty type means that the value was null.
"""

import json
import secrets
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import dlm
import vsync
from tests.managed.hosts import Hosts
from tests.released.announced import ANNOUNCED, check
from tests.released.cluster import LAST, LIMIT_S
from tests.waiting import until

FIELDS = json.loads((LAST / "documented.json").read_text())["fields"]
TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}


def fields_of(value, path="", found=None):
    """Return the type of each path in a JSON value."""
    found = {} if found is None else found
    found[path] = found.get(path) or TYPES.get(type(value), "")
    if isinstance(value, dict):
        for key, each in value.items():
            fields_of(each, f"{path}.{'*' if key.isdigit() else key}", found)
    elif isinstance(value, list):
        for each in value:
            fields_of(each, f"{path}[]", found)
    return found


def broken_fields(before, now):
    """A list may be empty and an object null, so a field counts as gone only if its object is there."""
    for path, kind in before.items():
        parent, _, key = path.rpartition(".")
        if path in now:
            if kind and now[path] not in (kind, ""):
                yield path, f"has the type {now[path]} instead of {kind}"
        elif key != "*" and not key.endswith("[]") and now.get(parent) == "object":
            yield path, "is gone"


def test_a_broken_field_is_found():
    before = fields_of({"same": 1, "gone": 1, "other": 1, "null": None, "rows": [{"a": 1}], "nodes": {"1": 1}})
    now = fields_of({"same": 2.5, "other": "1", "null": 1, "rows": [], "nodes": {}, "new": 1})
    assert [path for path, _ in broken_fields(before, now)] == [".gone", ".other"]
    assert dict(broken_fields(before, now | fields_of([{}], ".rows"))).keys() == {".gone", ".other", ".rows[].a"}


@pytest.mark.live
def test_the_fields(today):
    init, invite, *commands, stop, start = FIELDS
    breaks = []

    def run(command):
        if command in ANNOUNCED:  # it is gone
            return
        program, *words = (hosts.address("a") if word == "A" else word for word in command.split())
        options = {"cwd": hosts.folder, "env": today.env | {"VSYNC_URL": hosts.url("a")}, "timeout": 2 * LIMIT_S}
        done = subprocess.run(
            [today.programs / program, *words, "--json"], capture_output=True, text=True, **options
        )
        assert done.stdout, f"{command}: {done.stderr}"
        found = broken_fields(FIELDS[command], fields_of(json.loads(done.stdout)))
        breaks.extend((f"{command} --json {path}", what) for path, what in found)

    with Hosts() as hosts, ThreadPoolExecutor(1) as pool:
        (hosts.folder / "secret").touch(0o600)
        (hosts.folder / "secret").write_text(secrets.token_hex(32))
        run(init)
        run(invite)
        hosts("a", "clients", "add", "web", "--user", "4244")
        with (
            closing(dlm.Client(hosts.url("a"))) as locks,
            vsync.connect(hosts.url("a")) as client,
            vsync.ReplicatedDict(client, "dict") as shared,
        ):
            held = [locks.acquire(name, timeout=LIMIT_S) for name in ("held", "other")]
            held += [locks.election("leader").campaign(), locks.semaphore("permits", 2).acquire()]
            locks.counter("counter").add()
            locks.once_per("job", 86_400, id)
            shared.set("key", 1)
            pool.submit(locks.acquire, "held")
            until(lambda: locks.contenders("held"), "the waiter")
            for command in commands:
                run(command)
        run(stop)
        run(start)
    check(breaks)
