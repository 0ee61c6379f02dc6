"""Stops a command or a daemon at a named step, so that a test can interrupt it exactly there.

``STOPS`` names the folder of the hosts. If the test listens at ``HOST STEP`` in it, the thread that reaches this
step connects, and waits until the test closes that socket. The product's functions are wrapped, never replaced.
"""

import contextlib
import functools
import inspect
import os
import socket
import sys
from importlib.machinery import PathFinder

FOLDER = os.environ["STOPS"] + "/"
HOST = next((word.removeprefix(FOLDER).split("/")[0] for word in sys.orig_argv if word.startswith(FOLDER)), "")

change, serial = "", 0  # the last one that this process has proposed


def reach(step):
    with socket.socket(socket.AF_UNIX) as test, contextlib.suppress(OSError):
        test.connect(f"{FOLDER}{HOST} {step}")
        test.recv(1)


def at(step):
    return lambda *_, **__: reach(step)


def name_change(_, standing, draft):
    global change, serial
    (store, beside), keys = draft, draft.store.keys
    if beside is None:
        name = "key 1" if keys.next_key else "key 2" if keys.previous_key else "key 3"
    elif beside.kind == "set":
        name = f"vote {standing.node_list.peer(beside.node).name} {beside.votes}"
    else:
        name = "admission"
    change, serial = name, store.serial


def written(_, peers, verb, **args):
    if verb == "fetch":
        reach(f"{change} written")


def fetched(*_):
    reach(f"{change} fetched")


def ordered(service, origin, *_):
    if origin == service.host.me:
        reach(f"{change} ordered")


def present(_, store, standing):
    if store.serial == serial:
        reach(f"{change} present")


#: By module: a function, what is called before it, and what after it has returned.
WRAPPED = {
    "vsync.cluster.setup.place": [
        ("Place.host_secret", None, at("secret written")),
        ("Place.write_state", None, at("state written")),
        ("Place.write_config", None, at("configuration written")),
    ],
    "vsync.cluster.setup.join": [("_ask", None, at("reply received")), ("join", None, at("command ends"))],
    "vsync.cluster.management.manager": [("Answers._join", at("request sent"), None)],
    "vsync.cluster.management.changes": [
        ("Changes.propose", name_change, None),
        ("Changes.name_in_list", fetched, None),
    ],
    "vsync.cluster.management.member_calls": [("Members.ask", written, None)],
    "vsync.services.nodes": [("NodesService.deliver", None, ordered)],
    "vsync.cluster.management.local_store": [
        ("LocalStore.__init__", None, at("daemon started")),
        ("LocalStore.follow", None, at("ring joined")),
        ("LocalStore._make_present", None, present),
    ],
}


def wrap(module, path, before, after):
    owner, _, name = path.rpartition(".")
    owner = getattr(module, owner) if owner else module
    function = getattr(owner, name)

    @functools.wraps(function)
    def wrapped(*args, **more):
        if before:
            before(*args, **more)
        result = function(*args, **more)
        if after:
            after(*args, **more)
        return result

    @functools.wraps(function)
    async def wrapped_flow(*args, **more):
        if before:
            before(*args, **more)
        result = await function(*args, **more)
        if after:
            after(*args, **more)
        return result

    setattr(owner, name, wrapped_flow if inspect.iscoroutinefunction(function) else wrapped)


class Finder:
    """Wraps the functions when the program imports their module, so that it imports no more than otherwise."""

    @staticmethod
    def find_spec(name, path=None, target=None):
        if name not in WRAPPED:
            return None
        spec = PathFinder.find_spec(name, path)
        load = spec.loader.exec_module

        def load_and_wrap(module):
            load(module)
            for row in WRAPPED[name]:
                wrap(module, *row)

        spec.loader.exec_module = load_and_wrap
        return spec


sys.meta_path.insert(0, Finder)
