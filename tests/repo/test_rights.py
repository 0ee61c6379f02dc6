"""SECURITY.md says for every verb who may use it, and the node does as it says."""

import re
from pathlib import Path

import pytest

from dlm.node.requests import verbs
from dlm.protocol.modes import EX, NL
from tests.live.cores import Cores
from vsync.service import Credentials
from vsync.services import nodes, status

PAGE = (Path(__file__).parents[2] / "SECURITY.md").read_text()
RULES = [
    (service, verb, who)
    for service, verbs, who in re.findall(r"^\| `(\w+)` \| (.+?) \| (.+?) \|", PAGE, re.MULTILINE)
    for verb in re.findall(r"`(\w+)`", verbs)
]
VERBS = {"node": status.VERBS, "nodes": nodes.VERBS, "dlm": verbs.VERBS}

#: User and group. The holder and the colleague are in the group of the owner's lockspace.
USERS = {
    "root": (0, 0), "daemon": (4, 4), "owner": (10, 10), "holder": (11, 10), "colleague": (12, 10),
    "stranger": (13, 13),
}  # fmt: skip
ALLOWED = {
    "everybody": set(USERS),
    "operators": {"root", "daemon"},
    "users of the lockspace": {"root", "owner", "holder", "colleague"},
    "the lockspace's owner": {"root", "owner"},
    "the lock's user": {"root", "daemon", "owner", "holder"},
    "the lock's session": set(),
}
OWNER, HOLDER, CALLER = 2, 3, 4  #: sessions and processes
LOCK = {"space": "vault", "name": b"secret", "h": 1}


def scene(user):
    """A node with one persistent lock in the lockspace ``vault``, which ``user`` has tried to open."""
    cores = Cores(1, uid=4)
    cores[1].owner = cores[1].groups.rules._owner = 4
    for session, name in ((OWNER, "owner"), (HOLDER, "holder"), (CALLER, user)):
        cores[1].open_session(session, Credentials(session, *USERS[name], name), cores.now)
        cores.call(1, "dlm", "space_create", session, space="vault")
    assert "fence" in cores.call(1, "dlm", "lock", HOLDER, mode=EX, persistent=True, **LOCK)
    return cores


def may(user, service, verb, who):
    """True if the request has an effect on the holder's lock, or is not refused for who makes it."""
    cores = scene(user)
    if verb in ("purge", "break"):
        cores[1].close_session(HOLDER, cores.now)
    if verb.startswith("record_"):
        cores.call(1, "dlm", "record", CALLER)
    before = cores.call(1, "dlm", "show", **LOCK)
    locks = [{"h": 1}] if verb == "unlock_all" else [(b"other", NL)]
    rid, args = 1000, {"mode": NL, "node": 1, "position": 0, "force": 2, "locks": locks, "w": 1, **LOCK}
    if verb in ("keep", "auto_keep", "resume"):
        args |= {"secret": bytes(16), "move": 1}
    if verb == "break":
        args |= {"session": HOLDER, "fence": before["fence"]}
    cores[1].request(CALLER, rid, service, verb, args, cores.now)
    cores.run(100_000)
    changed = cores.call(1, "dlm", "show", **LOCK) != before
    answer = cores.answers.get((1, CALLER, rid))  # none if the event loop would give it
    assert user != "stranger" or "secret" not in repr(answer)
    if who in ("the lock's user", "the lock's session"):
        return changed
    return changed or answer is None or answer.ok or answer.data["code"] not in ("denied", "permission", "no_space")


def test_every_verb_has_one_rule():
    assert Cores(1)[1].by_name.keys() == {*VERBS, "group", "states"}
    stated = sorted((service, verb) for service, verb, _ in RULES)
    assert stated == sorted((service, verb) for service, known in VERBS.items() for verb in known)


@pytest.mark.parametrize(("service", "verb", "who"), RULES)
def test_the_rule_holds(service, verb, who):
    assert {user for user in USERS if may(user, service, verb, who)} == ALLOWED[who]


@pytest.mark.parametrize("user", USERS)
def test_the_rules_of_states_hold(user):
    cores = scene(user)

    def ask(session, service, verb, **args):
        return cores.call(1, service, verb, session, group="vault", **args)

    assert ask(OWNER, "group", "join") == {}
    since = ask(OWNER, "states", "follow", writer=b"w")["since"]
    ask(OWNER, "states", "claim", upload=b"u")
    assert ask(OWNER, "states", "begin", upload=b"u", pieces=0, extra=0, version=0, since=since) == {}

    is_user = user != "stranger"
    assert bool(ask(CALLER, "states", "ls")["states"]) == is_user
    assert (ask(CALLER, "group", "join") == {}) == is_user
    assert ask(CALLER, "states", "follow", writer=b"x").get("exists", False) == is_user
    for verb in ("discard", "set_access", "accept_loss"):
        assert (ask(CALLER, "states", verb).get("code") != "denied") == (user in ALLOWED["operators"])
    assert "settings" in ask(CALLER, "states", "limits")
    limited = ask(CALLER, "states", "set_limits", settings={"states.state_mb": 5})
    assert (limited.get("code") != "denied") == (user in ALLOWED["operators"])
    if is_user:
        ask(CALLER, "states", "follow", writer=b"x")
        claim = ask(CALLER, "states", "claim", upload=b"v", owner=[1, 1])
        assert (claim.get("code") != "denied") == (user in ALLOWED["operators"])
    generation = ask(OWNER, "states", "delete")["generation"]
    assert ask(CALLER, "states", "delete", generation=generation).get("existed", False) == is_user
