"""Fence agents: programs that turn a node off, as the configuration names them (``[dlm.fencing.NODE]``).

The interface is that of the ``fence-agents`` distribution: ``key=value`` lines on stdin, exit code 0 for success
and nothing else for it. What they are given may hold passwords: it goes to the program, and is neither logged nor
shown; what the program says is shown without them.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from urllib.parse import quote, quote_plus

from dlm.table.lockspace_options import SECTION
from vsync.config.table import Section
from vsync.types.views import ClusterConfig

SECOND = 1_000_000
STAGGER_US = 5 * SECOND  #: between two shots of a cut cluster's parts at each other, if nothing else is said
ACTIONS = ("reboot", "off")
MAX_RETRIES = 100
MAX_TEXT = 200  #: characters of what an agent said that are kept
HIDDEN = "***"

_KEY = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]*")
#: With these a running node counts as off, or anybody may pose as the device. So every spelling of "no" counts.
_RISKY_SWITCHES = ("missing_as_off", "ssl_insecure", "notls")
_OFF = ("0", "no", "off", "false")
#: The first prefers ``nodename`` to ``plug``, and the second takes it for the host of the virtual machine.
_MISREAD_NODENAME = ("fence_scsi", "fence_pve")
#: Options whose values may be shown. All others are hidden, as a password may stand under any name.
_HARMLESS = re.compile(
    r"ip|ipaddr|ipport|plug|port|nodename|username|login|type|method|lanplus|cipher|verbose|ssl|ssl_(in)?secure"
    r"|missing_as_off|delay|retry_on|(power|login|shell)_(wait|timeout)"
)
_NO_REASON = re.compile(r"Please use '-h' for usage$")  #: agents print this after the reason


@dataclass(frozen=True, slots=True)
class Agent:
    """How one node is fenced. Times in µs."""

    program: str  #: a path, or a name that is looked for
    action: str = ACTIONS[0]
    timeout: int = 60 * SECOND  #: of one attempt; then it has failed
    retries: int = 2  #: after the first attempt of an actor
    delay: int = 0  #: before the first attempt
    stdin: bytes = field(default=b"", repr=False)
    secrets: tuple[str, ...] = field(default=(), repr=False)  #: values that must not be shown


def agents_of(config: ClusterConfig) -> dict[int, Agent]:
    """The agents by the node that they fence. Raises ``ConfigError`` that names the key."""
    section = _section(config)
    ids = {peer.name: peer.node for peer in config.peers}
    agents: dict[int, Agent] = {}
    delayed = False
    for name, table in section.named():
        if name not in ids and not config._stored_peers:
            section.fail(name, f"no node has this name; the nodes are {', '.join(ids)}")
        agent = _read(table, name)
        if name in ids:
            agents[ids[name]], delayed = agent, delayed or "delay_s" in table.values
    return agents if delayed else _staggered(agents, config)


def unused_agents(config: ClusterConfig) -> list[str]:
    """Return advice on tables for no node. A removal at another host must not keep a managed node from starting."""
    names = [peer.name for peer in config.peers]
    unknown = [name for name, _ in _section(config).named() if name not in names]
    return [f"[dlm.fencing.{name}] is not used: the nodes are {', '.join(names)}" for name in unknown]


def _section(config: ClusterConfig) -> Section:
    return Section("", SECTION, config.sections.get(SECTION, {})).table("fencing")


def _read(table: Section, node: str) -> Agent:
    program = table.text("agent")
    action = table.choice("action", ACTIONS, ACTIONS[0])
    timeout, delay = (
        round(table.number(key, low, 3600, default, "seconds") * SECOND)
        for key, low, default in (("timeout_s", 0.1, 60), ("delay_s", 0, 0))
    )
    retries = table.integer("retries", 0, MAX_RETRIES, default=2)
    if not isinstance(table.values.get("options", {}), Mapping):
        table.fail("options", "must be a table, as in { ip = '10.0.0.3', plug = '4' }")  # without what was given
    options = table.table("options")
    table.end()
    lines = [f"action={action}", *_nodename(program, node, options), *_lines(options)]
    stdin = "".join(f"{line}\n" for line in lines).encode()
    secrets = tuple(
        str(value)
        for key, value in sorted(options.values.items())
        if not (_HARMLESS.fullmatch(key.replace("-", "_")) or isinstance(value, bool) or value == "")
    )
    return Agent(program, action, timeout, retries, delay, stdin, secrets)


def _nodename(program: str, node: str, options: Section) -> list[str]:
    """Return the line that names the node, unless the options have their own, or it would mislead the agent."""
    has_plug = not options.values.keys().isdisjoint(("plug", "port"))
    if "nodename" in options.values or (has_plug and program.rpartition("/")[2] in _MISREAD_NODENAME):
        return []
    return [f"nodename={node}"]


def _is_off(key: str, value: object) -> bool:
    """True if the option must be left out. Agents take most switches for on if they are there at all."""
    return value is False or (key.replace("-", "_") in _RISKY_SWITCHES and str(value).lower() in _OFF)


def _lines(options: Section) -> list[str]:
    lines = []
    for key, value in sorted(options.values.items()):
        if not _KEY.fullmatch(key):
            options.fail(key, "is not a valid option name: use only letters, digits and . _ -")
        if key in ("action", "option"):
            options.fail(key, "is set by the daemon: set `action` next to `options`, not inside it")
        if not isinstance(value, str | int | float):
            options.fail(key, "must be a string, a number, true or false")
        text = str(int(value)) if isinstance(value, bool) else str(value)
        if not text.isprintable():
            options.fail(key, "must be one line of printable characters")  # the value itself is not shown
        if not _is_off(key, value):
            lines.append(f"{key}={text}")
    return lines


def _staggered(agents: Mapping[int, Agent], config: ClusterConfig) -> dict[int, Agent]:
    """Where both parts of a cut cluster are primary they would shoot each other at once, and all would be off. So
    every node is shot the later the lower its id is: the part with the lowest one survives, if its agents work.
    """
    if config.quorum.policy not in ("two_node", "none"):
        return dict(agents)
    ids = sorted((peer.node for peer in config.peers), reverse=True)
    return {node: replace(agent, delay=ids.index(node) * STAGGER_US) for node, agent in sorted(agents.items())}


def unfenced_peers(config: ClusterConfig, agents: Iterable[int]) -> list[str]:
    """The other nodes for which this one has no agent, by name."""
    return [peer.name for peer in config.peers if peer.node not in {config.node, *agents}]


def gist(agent: Agent, output: bytes) -> str:
    """What an agent said, in one line without secrets: the last one that can say why it failed."""
    text = output.decode(errors="replace")
    forms = {form for secret in agent.secrets for form in _forms(secret) if form}
    if forms:
        text = re.sub("|".join(map(re.escape, sorted(forms, key=lambda form: (-len(form), form)))), HIDDEN, text)
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    line = next((line for line in reversed(lines) if not _NO_REASON.search(line)), lines[-1] if lines else "")
    return "".join(c if c.isprintable() else " " for c in line)[-MAX_TEXT:]


def _forms(secret: str) -> set[str]:
    """Return how an agent may print a value: as it is, or quoted for Python, JSON, a shell or a URL, also twice."""
    forms = {secret, secret.strip(), secret.strip().strip('"')}  # agents strip blanks and quotes
    for _ in range(2):
        forms |= {quoted for form in forms for quoted in _quoted(form)}
    return forms


def _quoted(text: str) -> Iterable[str]:
    yield from (repr(text)[1:-1], repr(f'{text}"')[1:-2], repr(text.encode())[2:-1], json.dumps(text)[1:-1])
    yield from (quote(text), quote(text, safe=""), quote_plus(text))
    if "'" in text:
        yield shlex.quote(text)[1:-1]
