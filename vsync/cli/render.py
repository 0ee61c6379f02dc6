"""The replies of a node as text for people."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, cast

from vsync.helpers.text import as_word, duration, one_line, setting
from vsync.helpers.text_table import say, show
from vsync.monitoring.health import finding, sick_hosts, stores
from vsync.monitoring.health.configuration import pending_upgrade
from vsync.monitoring.health.finding import Site
from vsync.monitoring.health.network import reached_by_tcp_only
from vsync.monitoring.health.remedies import with_remedy
from vsync.types.status.node import Status
from vsync.types.status.replicas import ReplicaRow

if TYPE_CHECKING:
    from vsync.client.events import ClusterView

__all__ = ["groups", "links", "matrix", "members", "replicas", "status", "view_line", "when_votes_come"]

VIEWS = 5  #: past ones that are shown without --verbose


def status(answer: Mapping[str, Any], verbose: bool = False) -> None:
    """``vsync status``."""
    _view(answer)
    if corosync := answer.get("transport", {}).get("corosync"):
        _corosync(corosync)
    for line in troubles(answer):
        say(line)
    _complaints(answer)
    say("")
    if has_facts := "facts" in answer:  # a node of a ``MemoryCluster`` has none
        nodes(answer)
        if lines := matrix(answer):
            for line in ("", *lines):
                say(line)
        _history(answer["history"], verbose)
    if verbose or not has_facts:
        _addresses(answer)
    if verbose:
        _counters(answer)


def _view(answer: Mapping[str, Any]) -> None:
    node, view, ring = answer["node"], answer["view"], answer["ring"]
    say(f"Cluster {answer['cluster']}, seen from node {node['name']} ({node['id']})")
    if view is None:
        say("No view yet: this node has not formed or joined a ring")
    else:
        verdict = "PRIMARY" if view["primary"] else "NON-PRIMARY"
        votes = f"{answer['votes']} of {answer['expected_votes']} votes"
        say(f"View    {view['id']}  {verdict}  {votes}  for {duration(answer['since_us'])}")
        say(f"Reason  {answer['history'][-1]['text'] if answer.get('history') else view['reason']}")
        why = answer["quorum"]["why"]
        if why != votes:  # it is not primary, or not by votes alone
            say(f"Quorum  {why}")
    if ring["state"] != "operational":
        say(f"Ring    a new view is being formed ({ring['state']})")


def _corosync(said: Mapping[str, Any]) -> None:
    well = f"corosync, quorate with nodes {', '.join(map(str, said['nodes']))}" if said["nodes"] else "corosync"
    say(f"Engine  {said['problem'] or well}")
    if said["timers"]:
        say(f"Timers  {said['timers']}")


def _remote(remote: Mapping[str, Any]) -> None:
    sessions = ", ".join(f"{name} {count}" for name, count in sorted(remote["sessions"].items())) or "none"
    say(f"Remote  {remote['listen']}, key list {remote['fingerprint']}, sessions: {sessions}")
    for trouble in filter(None, (remote["keys_error"], remote["off"])):
        say(f"Remote  {trouble}")
    if (last := remote["last_refusal"]) and last["ago_us"] < LATELY_US:
        say(f"Refused a client at {last['source']}, {duration(last['ago_us'])} ago: {last['why']}")


def _kept(locks: Mapping[str, Any]) -> None:
    keep_s = locks["keep_ms"] / 1000
    keep = f"a lock can outlive its daemon by {keep_s:g} s" if keep_s else "no new locks are kept"
    parked = f", {locks['parked']} of them parked until their programs reconnect" if locks["parked"] else ""
    say(f"Kept    {keep}; kept now: {locks['kept']}{parked}")
    origin = locks.get("table_origin")
    if origin and origin["code"] not in ("running", "new"):
        say(f"Table   {origin['text']}")


def _facts(status: Status) -> None:
    """Say whether the guarantee is in force. Only a primary view shows which nodes it depends on."""
    store = stores.facts_of(status)
    if store is None or not finding.is_primary(status):
        return
    why = stores.why_not_durable(status, store)
    say(f"Facts   {stores.FACTS} {f'can be lost in a crash {why}' if why else 'survive a crash of all nodes'}")
    if not store["has_copy"]:
        say("Facts   this node has no copy yet")
    for row in stores.outdated(status):
        say(f"Facts   {row['cause']}: {row.get('remedy')}")


def _states(status: Status) -> None:
    """Say nothing while a cluster could have states, but has none."""
    states, store = status["services"].get("states"), status.get("stores", {}).get("states")
    if states is None or store is None or not finding.is_primary(status):
        return
    if states["obstacle"]:
        say(f"States  unavailable at this node: {states['obstacle']}")
    elif states["count"]:
        why = stores.why_not_durable(status, store)
        fate = f"can be lost in a crash {why}" if why else "survive a crash of all nodes"
        say(f"States  {states['count']} stored; they {fate}")
    if states["missing_blocks"]:
        say(f"States  this node's copy is incomplete; blocks to fetch: {states['missing_blocks']}")
    for each in stores.state_troubles(status):
        say(f"States  {each.cause}: {with_remedy(each, Site.of(status)).remedy}")


def _key_store(store: Mapping[str, Any], answer: Mapping[str, Any]) -> None:
    changing = "; a key rotation is not finished: run vsync keys rotate" * store["changing_key"]
    say(f"Keys    managed by the cluster{changing}")
    if store["trouble"]:
        say(f"Keys    {store['trouble']}")
    if due := [row["name"] for row in answer["nodes"] if row["id"] in store["votes_due"]]:
        say(f"Votes   {', '.join(due)} will get a vote {when_votes_come(answer)}")
    standbys = store.get("autopilot", {}).get("standbys", ())
    if names := [row["name"] for row in answer["nodes"] if row["id"] in standbys and row["member"]]:
        say(f"Standby {', '.join(names)}")


def when_votes_come(answer: Mapping[str, Any]) -> str:
    """Return what the due votes of a status wait for."""
    if answer["quorum"]["auto_tie_breaker"]:
        return "when you temporarily disable quorum.auto_tie_breaker with vsync config set"
    return "when the cluster has enough members to survive a single failure"


def _complaints(answer: Mapping[str, Any]) -> None:
    if "remote" in answer:
        _remote(answer["remote"])
    if (locks := answer["services"].get("dlm", {})).get("keep_ms") or locks.get("kept"):
        _kept(locks)
    _facts(cast(Status, answer))
    _states(cast(Status, answer))
    if remedy := answer["services"].get("nodes", {}).get("remedy"):
        say(f"Nodes   {remedy}")
    for row in answer["services"].get("nodes", {}).get("settings", ()):
        values = f"{setting(row['file'])}, but the cluster uses {setting(row['in_force'])}"
        say(f"Config  {row['name']}'s file: {row['key']} = {values}")
    for name, service in answer["services"].items():
        if isinstance(notice := service.get("notice"), str) and notice:  # not a process group called so
            say(f"{name:<7} {notice}")
    for row in answer["ring"]["refused"]:
        say(f"Refused node {row['node']}: {row['why']}")
    for row in answer.get("transport", {}).get("refused", ()):
        say(f"Refused {row['source']}: {row['why']}")
    if store := answer.get("key_store"):
        _key_store(store, answer)
    elif any(row["next_key"] or row["previous_key"] for row in answer.get("transport", {}).get("keys", ())):
        say("Keys    two keys are accepted until the key rotation is finished: see vsync keys show")
    for warning in answer.get("transport", {}).get("warnings", ()):
        say(f"Network {warning}")
    if nodes := reached_by_tcp_only(status := cast(Status, answer)):
        say(f"Path    TCP only to {finding.names(status, nodes)}: the faster direct path (UDP) is closed")
    for name, service in answer["services"].items():
        for row in _waiting(service.get("waiting")) or ():
            say(f"{name}: {row['text']}")
            say(f"{' ' * len(name)}  {row['remedy']}")


def _history(views: Sequence[Mapping[str, Any]], verbose: bool) -> None:
    shown = views[::-1][: None if verbose else VIEWS]
    if len(shown) > 1:
        say("")
        rows = [(v["id"], duration(v["ago_us"]), len(v["members"]), v["primary"], v["text"]) for v in shown]
        show(("VIEW", "AGO", "NODES", "PRIMARY", "REASON"), rows)
    if len(shown) < len(views):
        say(f"and {len(views) - len(shown)} earlier: vsync status --verbose")


def _addresses(answer: Mapping[str, Any]) -> None:
    say("")
    members(answer["nodes"])
    if answer.get("transport", {}).get("links"):
        say("")
        links(answer["transport"])


def _counters(answer: Mapping[str, Any]) -> None:
    ring = answer["ring"]
    say("")
    say(f"Ring    {ring['state']}  delivered {ring['delivered']}  waiting {ring['queue']}")
    if answer["view"] is not None:
        say(f"Change  {answer['view']['reason']}")
    own = {k: v for k, v in answer["services"].get("nodes", {}).items() if k in ("version", "under_way")}
    sections: dict[str, Any] = {**answer["services"], "nodes": own}
    sections |= {"ring": ring["counters"], "io": answer.get("io", {})}
    for name, section in sections.items():
        _section(name, section)
        if name == "group" and answer.get("more_groups"):
            say("       and more: vsync groups lists all groups")


def members(rows: Sequence[Mapping[str, Any]]) -> None:
    """``vsync members``."""
    table = []
    for row in rows:
        role = " ".join(
            role for role, holds in (("local", row["local"]), ("representative", row["representative"])) if holds
        )
        table.append((row["id"], row["name"], row["address"], row["votes"], row["state"], role or "-"))
    show(("ID", "NAME", "ADDRESS", "VOTES", "STATE", "ROLE"), table)


def links(transport: Mapping[str, Any]) -> None:
    """The links to the other nodes: ``*`` marks those in use."""
    key = f"authenticated with key {transport['key']}" if transport.get("key") else "not authenticated"
    say(f"Links   {transport['name']}, {key}")
    has_paths = all("path" in row for row in transport["links"])
    rows = []
    for row in transport["links"]:
        rtt = "-" if row["rtt_us"] is None else f"{row['rtt_us'] / 1000:.2f}"
        use = "*" if row["used"] else ""
        health = row["state"] + use, rtt, row["loss"], row["downs"]
        rows.append((row["name"], row["link"], row["address"], *health, *([row["path"]] if has_paths else ())))
    show(("NODE", "LINK", "ADDRESS", "STATE", "RTT ms", "LOSS %", "DOWNS", *(["PATH"] if has_paths else ())), rows)


def groups(answer: Mapping[str, Sequence[Mapping[str, Any]]], names: Mapping[int, str]) -> None:
    """``vsync groups``."""
    rows = [
        (group, names.get(p["node"], p["node"]), p["session"], p.get("pid"), p["name"])
        for group, processes in answer.items()
        for p in processes
    ]
    if rows:
        show(("GROUP", "NODE", "SESSION", "PID", "PROGRAM"), rows)
    else:
        say("No groups")


def replicas(found: Sequence[ReplicaRow] | None, names: Mapping[int, str]) -> None:
    """The second table of ``vsync groups``."""
    if found is None:
        say("The state of replicas is unknown: this daemon is too busy to ask them")
    if not found:
        return
    rows = []
    for row in found:
        is_bound = row["state"] == "no answer" and row["behind"]
        behind = f"0..{row['behind']}" if is_bound else row["behind"]
        who = row["group"], names.get(row["node"], row["node"]), row["session"]
        rows.append((*who, row["state"], row["version"], behind))
    headings = "REPLICA OF", "NODE", "SESSION", "STATE", "VERSION", "BEHIND"
    say("")
    show(headings, rows)


def view_line(view: ClusterView) -> str:
    """One line of ``vsync watch``."""
    kind = "transitional" if view.transitional else "primary" if view.primary else "non-primary"
    parts = [view.id, f"{kind:<12}", ",".join(m.name for m in view.members)]
    parts += [f"+{m.name}" for m in view.joined] + [f"-{m.name}" for m in view.left]
    return "  ".join([" ".join(parts), f"({view.reason})"])


def _section(name: str, section: Mapping[str, Any]) -> None:
    """Print the status of a service, whatever it contains: numbers and words as they are, collections by their
    size. Its notice and what it waits for have been printed in words.
    """
    waiting = _waiting(section.get("waiting"))
    parts = []
    for key, value in section.items():
        if (key == "waiting" and waiting is not None) or (key == "notice" and isinstance(value, str)):
            continue
        if isinstance(value, Mapping | list | tuple):
            parts.append(f"{as_word(key)}[{len(value)}]")
        elif value is not None and value != 0:
            parts.append(f"{as_word(key)}={value}")
    if parts:
        say(f"{name}: {'  '.join(parts)}")


def _waiting(rows: object) -> Sequence[Mapping[str, Any]] | None:
    """Return what a service waits for; ``None`` if the value is something else, as of a process group called
    ``waiting``.
    """
    if not isinstance(rows, list | tuple):
        return None
    return rows if all(isinstance(row, Mapping) and {"text", "remedy"} <= row.keys() for row in rows) else None


# -- facts -----------------------------------------------------------------------------------------------------
# The facts of all nodes as text for people: a table, a matrix, and a line for each thing that is wrong.

Row = Mapping[str, Any]

COLUMNS = 16  #: of one block of the matrix
WIDTH = 80
CLOCK_US = 1_000_000  #: a larger offset gets a line
LATELY_US = 300_000_000  #: for this time a pause has a line


def nodes(status: Row) -> None:
    """Print one row for each node. Of one that has fallen silent nothing is known but when it last spoke."""
    states = {row["id"]: row["state"] for row in status["nodes"]}
    table = []
    for row in status["facts"]:
        age = None if row["age_us"] is None or row["local"] else duration(row["age_us"])
        table.append((row["id"], row["name"], states[row["id"]], *(_cells(row) if row["fresh"] else "??????"), age))
    show(("ID", "NAME", "STATE", "VERSION", "UPTIME", "PAUSES", "DISK", "FDS", "CLOCK", "AGE"), table)


def _cells(row: Row) -> tuple[object, ...]:
    offset, used = row["clock_offset_us"], 100 * row["descriptors"]["open"] // max(row["descriptors"]["limit"], 1)
    clock = "same" if abs(offset) < CLOCK_US // 10 else f"{'+' if offset > 0 else '-'}{duration(abs(offset))}"
    uptime = duration(row["uptime_us"] + row["age_us"])
    return row["version"], uptime, row["pauses"]["count"], row["disk"]["state"], f"{used}%", clock


def matrix(status: Row) -> list[str]:
    """Return who hears whom, in lines of at most 80 columns; nothing for a single node."""
    rows: Sequence[Row] = status.get("facts", ())
    if len(rows) < 2:
        return []
    by_id = all(row["id"] < 100 for row in rows)  # larger ids would not fit: the rows are numbered then
    numbers = [row["id"] if by_id else place for place, row in enumerate(rows, 1)]
    cell = max(3, len(str(max(numbers))) + 1)
    room = WIDTH - cell * min(len(rows), COLUMNS)
    labels = [f"{number:>{cell - 1}}  {one_line(row['name'])}" for number, row in zip(numbers, rows, strict=True)]
    labels = [label if len(label) <= room else f"{label[: room - 3]}..." for label in labels]
    width = max(map(len, labels))
    lines = ["Row receives from column:  + yes   X no   ~ not on all links   ? unknown"]
    for first in range(0, len(rows), COLUMNS):
        block = slice(first, first + COLUMNS)
        lines.append(" " * width + "".join(f"{number:>{cell}}" for number in numbers[block]))
        for label, row in zip(labels, rows, strict=True):
            lines.append(
                label.ljust(width) + "".join(_mark(row, other, status).rjust(cell) for other in rows[block])
            )
    return lines


def _mark(row: Row, other: Row, status: Row) -> str:
    if row is other:
        return "."
    if not row["fresh"]:
        return "?"
    if other["id"] not in row["hears"]:
        return "X"
    return "~" if _links_down(row, other["id"], status) else "+"


def _links_down(row: Row, other: int, status: Row) -> list[int]:
    """Return the links to that node that are down while another one works."""
    down = [link for node, link in row["links_down"] if node == other]
    return down if down and len(down) < len({each["link"] for each in status["transport"]["links"]}) else []


def troubles(status: Row) -> Iterator[str]:
    """Yield a line for each thing that is wrong now."""
    spare = status.get("services", {}).get("nodes", {}).get("manual", {}).get("not_named", ())
    for row in status.get("absent", ()):
        yield f"Absent  {row['name']}, {'not named; ' if row['name'] in spare else ''}{row['text']}"
    yield from _sick(cast(Status, status))
    fresh = [row for row in status.get("facts", ()) if row["fresh"]]
    yield from _links(fresh, status)
    for row in fresh:
        yield from _host(row)
    if pending := pending_upgrade(cast(Status, status)):
        yield f"Upgrade {pending}"


def _sick(status: Status) -> Iterator[str]:
    for node, row in sick_hosts.sick_nodes(status).items():
        yield f"Sick    {finding.names(status, [node])} is {sick_hosts.condition(row)}"
        yield f"        {sick_hosts.consequence(status, row)}"


def _links(fresh: Sequence[Row], status: Row) -> Iterator[str]:
    """Yield each link that is down once, at the end that has most of them."""
    running = [row for row in status.get("facts", ()) if row["fresh"] or row["age_us"] is None]  # None: no news yet
    named: set[tuple[int, int, int]] = set()
    for row in sorted(fresh, key=lambda row: -len(row["links_down"])):
        ends: dict[int, list[str]] = {}
        for other in running:
            for link in _links_down(row, other["id"], status):
                if (other["id"], row["id"], link) not in named:
                    named.add((row["id"], other["id"], link))
                    ends.setdefault(link, []).append(other["name"])
        for link, names in sorted(ends.items()):
            yield f"Link    {link} is down between {row['name']} and {', '.join(names)}"


def _host(row: Row) -> Iterator[str]:
    name, pauses, disk, descriptors = row["name"], row["pauses"], row["disk"], row["descriptors"]
    if pauses["last_ago_us"] is not None and pauses["last_ago_us"] < LATELY_US:
        yield f"Pause   {name} stalled for {duration(pauses['last_us'])}, {duration(pauses['last_ago_us'])} ago"
    if disk["state"] == "slow":
        yield f"Disk    {name}: a write took {duration(disk['slow_us'])}, {duration(disk['slow_ago_us'] or 0)} ago"
    if disk["state"] == "full":
        left = "it has run out of inodes" if row.get("no_inodes") else f"{disk['free_bytes']} bytes are free"
        yield f"Disk    {name}: the disk of its state directory is full, {left}"
    if row.get("unwritable"):
        yield f"Disk    {name}: its state directory cannot be written"
    if row.get("runtime_full"):
        yield f"Disk    {name}: the file system of its runtime directory is full"
    if descriptors["short"]:
        yield f"Limit   {name} uses {descriptors['open']} of {descriptors['limit']} file descriptors"
    if abs(offset := row["clock_offset_us"]) >= CLOCK_US:
        yield f"Clock   {name} is {duration(abs(offset))} {'ahead of' if offset > 0 else 'behind'} this host"
