"""The tables for strict sessions have every verb, and every argument that a handler reads."""

import ast
from pathlib import Path

import pytest

from dlm.node.requests import plain_requests, verbs
from dlm.node.requests.verbs import DLM
from dlm.protocol.modes import EX, NL
from tests.live.cores import Cores
from vsync.cluster.management import commands
from vsync.service import Credentials, Service
from vsync.services import nodes, status
from vsync.services.known_arguments import GROUP, NODE, NODES, STATES

ROOT = Path(__file__).parents[2]
TABLES = {"node": NODE, "nodes": NODES, "group": GROUP, "states": STATES, "dlm": DLM}
STRICT = 2  #: a session
#: Values with which the handlers go on to their ends.
GOOD = {
    "h": 1, "name": "a", "mode": EX, "node": 1, "position": 0, "session": STRICT, "fence": 1, "secret": bytes(16),
    "move": 1, "group": "g", "data": b"", "batch": b"\x91\xc4\x00", "watch": 1, "wait": True, "ring": "",
    "epoch": [0, 0, 0],
}  # fmt: skip
BETTER = {
    "lock": {"h": 2, "no_quorum": "fail"}, "lock_all": {"h": 2, "locks": [["b", NL]]},
    **{verb: {"group": "new"} for verb in ("join", "join_with", "join_owned")},
}  # fmt: skip


class Noting(dict):
    """Arguments that note which of them are asked for."""

    def __init__(self, args):
        super().__init__(args)
        self.read = set()

    def __getitem__(self, key):
        self.read.add(key)
        return super().__getitem__(key)

    def __contains__(self, key):
        self.read.add(key)
        return super().__contains__(key)

    def get(self, key, default=None):
        self.read.add(key)
        return super().get(key, default)


def scene():
    """A node whose strict session has a lock and is in a group."""
    cores = Cores(1)
    cores[1].open_session(STRICT, Credentials(2, 0, 0, strict=True), cores.now)
    assert "fence" in cores.call(1, "dlm", "lock", STRICT, h=1, name="a", mode=EX)
    assert cores.call(1, "group", "join", STRICT, group="g") == {}
    return cores


def test_every_verb_is_declared_and_checked():
    cores = scene()
    assert {name: service.verb_arguments for name, service in cores[1].by_name.items()} == TABLES
    assert (set(NODE), set(NODES), set(DLM)) == (set(status.VERBS), set(nodes.VERBS), set(verbs.VERBS))
    assert set(GROUP) == {"ls", "replicas", "flush", *cores[1].groups._verbs}
    for service, table in TABLES.items():
        for verb in table:
            reply = cores.call(1, service, verb, STRICT, slip=1)
            assert (reply["code"], reply["argument"]) == ("unknown_argument", "slip")


def test_a_service_that_declares_nothing_is_not_checked():
    cores, echo = scene(), Service()
    echo.request = lambda session, rid, verb, args, now: cores[1].reply(session, rid, args)
    cores[1].by_name["echo"] = echo
    assert cores.call(1, "echo", "lock", STRICT, anything=1) == {"anything": 1}


@pytest.mark.parametrize("service", TABLES)
def test_a_handler_reads_only_what_its_verb_declares(service):
    common = scene()
    for verb, known in sorted(TABLES[service].items(), key=lambda row: row[0] == "space_close"):
        cores = scene() if known.names & {"h", "group"} else common
        args = Noting({name: GOOD[name] for name in GOOD.keys() & known.names} | BETTER.get(verb, {}))
        cores[1].request(STRICT, 1000, service, verb, args, cores.now)
        assert args.read <= known.names, verb


def test_what_handlers_read_in_other_ways_is_declared():
    assert plain_requests._DEFAULTS.keys() <= DLM["lock"].names
    assert {verb: NODE[verb].names for verb in status.MANAGEMENT_VERBS} == {
        verb: set(shape) for verb, shape in commands._ARGUMENTS.items()
    }
    cores, row = scene(), Noting({"h": 1})
    assert cores.call(1, "dlm", "unlock_all", STRICT, locks=[row]) == {}
    assert row.read <= DLM["unlock_all"].records["locks"].names


def names_read(path):
    """Yield the text in ``args["x"]``, ``args.get("x")``, ``"x" in args`` and ``function(args, "x")``."""
    for node in ast.walk(ast.parse(path.read_text())):
        match node:
            case (
                ast.Subscript(ast.Name("args"), ast.Constant(str(name)))
                | ast.Call(ast.Attribute(ast.Name("args"), "get"), [ast.Constant(str(name)), *_])
                | ast.Compare(ast.Constant(str(name)), _, [ast.Name("args")])
                | ast.Call(_, [ast.Name("args"), ast.Constant(str(name)), *_])
            ):
                yield name


@pytest.mark.parametrize(
    ("patterns", "tables"),
    [
        (["dlm/protocol/arguments.py", "dlm/table/lockspace_options.py", "dlm/node/**/*.py"], [DLM]),
        (["vsync/services/groups/*.py"], [GROUP]),
        (["vsync/services/states/*.py"], [STATES]),
        (["vsync/services/*.py"], [NODE, NODES]),
    ],
)
def test_no_rare_branch_reads_an_argument_that_no_verb_declares(patterns, tables):
    paths = [path for pattern in patterns for path in ROOT.glob(pattern) if "args" in path.read_text()]
    read = {name for path in paths for name in names_read(path)}
    assert read
    assert read <= {name for table in tables for known in table.values() for name in known.names}
