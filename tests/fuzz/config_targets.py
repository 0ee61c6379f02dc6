"""Targets for the configuration file, and for the programs that it names."""

from __future__ import annotations

import grp
import json
import pwd
import socket
import tomllib
from contextlib import suppress
from functools import cache
from random import Random

import msgpack
from msgpack import packb

from dlm import plugin
from dlm.node.failures.fence_agent_config import MAX_TEXT, Agent, gist
from tests.fuzz.mutation import NUMBERS, ODD, TEXTS, at_each_place
from tests.fuzz.target import Target
from vsync.config import file
from vsync.core.core import Core
from vsync.errors import ConfigError
from vsync.transport import host_names
from vsync.transport.cluster_key import ClusterKey, load_key
from vsync.types.node_list import NodeList
from vsync.types.settings import Settings

SMALL = """
[cluster]
name = "c"
[[nodes]]
id = 1
name = "a"
address = "127.0.0.1:7410"
"""
FILES = (
    """
    cluster = {name = "c", key = "old", next_key = "new", transport = "udp", mtu = 1400}
    node = {name = "a", id = 1, listen = ["127.0.0.1:1", "[::1]:1"]}
    quorum = {policy = "two_node", wait_for_all = true, auto_tie_breaker = false, unsafe = true}
    nodes = [
        {id = 1, name = "a", votes = 1, addresses = ["a.invalid:7410", "[::1]:7410"]},
        {id = 2, name = "b", addresses = ["127.0.0.2:7410", "[::1]:7420"]},
    ]
    dlm.fencing.b = {agent = "x", action = "off", timeout_s = 1.5, retries = 1, delay_s = 0, options = {key = "k"}}
    """,
    """
    dlm.lockspace.default = {answer = "stable", lock_delay_ms = 1, fencing = false, recovery = true}
    dlm.lockspace.web = {owner = "web", group = 5, mode = "660", value_limit = 9}
    group.g = {owner = 5, group = "web", mode = "660"}
    """ + SMALL,
    """
    states = {state_mb = 1, user_mb = 2, user_states = 3}
    remote = {listen = "127.0.0.1:1", keys = "k", timeout_ms = 9}
    daemon = {socket = "s", state_dir = "{node}", runtime_dir = "r", recorder_mb = 1, history = 9}
    """ + SMALL,
    """
    timing = {token_ms = 1000, token_retransmit_ms = 238, hold_ms = 180, linger_ms = 4}
    """ + SMALL,
    """
    timing = {join_ms = 50, consensus_ms = 400, merge_ms = 200.5, lease_ms = 2000}
    daemon = {log_level = "info", log_format = "json"}
    """ + SMALL,
)  # fmt: skip
ODD_SETTINGS = "~x/y", "[::1%\0]:1", "x" * 400 + ":1", "127.0.0.1:65535", "none", "last_man_standing", 1e-9, 1e308


def _pairs(table):
    return [f"{_toml(str(key))} = {_toml(value)}" for key, value in table.items()]


def _toml(value):
    """Write a value as TOML. What TOML does not have becomes a date."""
    if type(value) is dict:
        return "{" + ", ".join(_pairs(value)) + "}"
    if type(value) is list:
        return "[" + ", ".join(map(_toml, value)) + "]"
    if type(value) is str:
        return json.dumps(value, ensure_ascii=False)
    return str(value).lower() if type(value) in (int, float, bool) else "2000-01-01"


class ConfigFiles(Target):
    """A case is the text of a file, or its tables as msgpack. A node is made of each file that is taken.

    That node has no sockets and no files. No name is looked up, and key files come from the target's folder.
    """

    inputs, errors = 40_000, (ConfigError,)

    def prepare(self):
        self._shut_in()
        tables = list(map(tomllib.loads, FILES))
        self.seeds = [*map(str.encode, FILES), *map(packb, tables)]
        values = *NUMBERS, *TEXTS, *ODD, *ODD_SETTINGS
        self.sweep = [packb(new) for each in tables for value in values for new in at_each_place(each, value)]
        Random(0).shuffle(self.sweep)
        assert all(map(self.take, self.seeds))

    def _shut_in(self):
        for name in "old", "new":
            self.file(name).touch(0o600)
            self.file(name).write_text(ClusterKey(name.encode().ljust(32)).text())
        file.load_key = lambda path, **options: load_key(self.file(path.name), **options)
        file.service_names = cache(file.service_names)
        pwd.getpwnam = grp.getgrnam = {"web": pwd.struct_passwd(("web", "", 5, 5, "", "home", ""))}.__getitem__
        socket.getaddrinfo = host_names.getaddrinfo = None

    def take(self, data):
        with suppress(ValueError, AttributeError, RecursionError):  # then it is the text
            data = "\n".join(_pairs(msgpack.unpackb(data))).encode()
        (path := self.file("toml")).write_bytes(data)
        config = file.load(path).cluster
        core = Core(config, 1, [plugin.service(config)], None, 0, None)
        core.start(1)
        packb(core.status())
        assert Settings.decode(config._settings.encode()) == config._settings  # other nodes can read both
        NodeList.unpack(core.node_list.packed)
        return True


class AgentOutput(Target):
    """What a fence agent prints becomes one short line without the password."""

    inputs, msgpack_at = 100_000, None

    def prepare(self):
        self.seeds = ["first\r\n\x1b[1mFailed: wéb refuses pass word\n\n".encode(), b"x" * MAX_TEXT, b"\n"]
        self.agent = Agent("agent", secrets=("word",))

    def take(self, data):
        line = gist(self.agent, data)
        assert line.isprintable()
        assert len(line) <= MAX_TEXT
        assert "word" not in line
        return bool(line)
