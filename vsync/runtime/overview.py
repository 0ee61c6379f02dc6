"""The cluster as one node knows it at one moment: ``facts`` and ``absent`` of the status. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from vsync.helpers.text import duration
from vsync.transport.node_facts import FRESH_US, KEY_LIST, LEFT, TELL_US, FactExchange, Facts
from vsync.types.status.node import Absent, SaidFacts
from vsync.types.views import ClusterConfig

Row = dict[str, Any]

_UNKNOWN = dict.fromkeys((
    "age_us", "via", "version", "incarnation", "view", "primary", "uptime_us", "members", "hears", "links_down",
    "clock_offset_us", "pauses", "disk", "descriptors", "ended",
))  # fmt: skip


class Overview:
    """``left``: when and why former members left. ``since``: when the view was installed. Times are in µs."""

    def __init__(
        self,
        config: ClusterConfig,
        exchange: FactExchange,
        own: Facts,
        left: Mapping[int, tuple[int, str]],
        since: int,
        now: int,
    ) -> None:
        self._config, self._exchange, self._own, self._left, self._now = config, exchange, own, left, now
        self._members = {config.node, *own["members"]}
        self._nodes = {peer.node for peer in config.peers}
        self.rows = {node: self._row(node) for node in sorted(self._nodes)}
        fresh = [row for row in self.rows.values() if row["fresh"]]
        ended = {node for node in self._nodes - self._members if self._end(node)}
        for row in fresh:
            hears = set(row["hears"])
            if row["id"] in self._members and now - since < TELL_US:  # the view is newer than the notices
                row.update(view=own["view"], members=list(own["members"]), primary=own["primary"])
                hears |= self._members
            row["hears"] = sorted(hears & self._nodes - ended - {row["id"]})
        for node, row in self.rows.items():
            row["heard_by"] = [other["id"] for other in fresh if node in other["hears"]]

    def absent(self, refused: Collection[int | None]) -> list[Absent]:
        """Return for each node outside the view why it is absent now."""
        found: list[Absent] = []
        for node in sorted(self._nodes - self._members):
            row = self.rows[node]
            if node in refused:
                cause, text = "refused", "refused by this node"
            else:
                cause, text = self._running(row) if row["fresh"] else self._end(node) or self._unheard(row)
            ago = self._now - self._left[node][0] if node in self._left else None
            found.append({"id": node, "name": row["name"], "left_ago_us": ago, "cause": cause, "text": text})
        return found

    def _row(self, node: int) -> Row:
        local, said = node == self._config.node, self._exchange.said.get(node)
        heard = self._now if local else self._exchange.heard_at.get(node)
        row = {"id": node, "name": self._config.name(node), "local": local, "fresh": local, **_UNKNOWN}
        row["heard_ago_us"] = None if heard is None else self._now - heard
        if local:
            return {**row, **self._aged(self._own, 0)}
        if said is None or self._exchange.members.get(node) not in (None, said.facts["incarnation"]):
            return row
        outlived = node in self._left and said.at < self._left[node][0] and said.facts["disk"]["state"] != "hung"
        fresh = self._exchange.fresh(node, self._now) and not outlived
        return {**row, **self._aged(said.facts, self._now - said.at), "fresh": fresh, "via": said.via}

    def _aged(self, facts: Facts, age: int) -> SaidFacts:
        def older(part: Mapping[str, Any], key: str) -> Any:
            return {**part, key: None if part[key] is None else part[key] + age}

        said: SaidFacts = {
            "age_us": age,
            "version": facts["version"],
            "incarnation": facts["incarnation"],
            "view": facts["view"],
            "primary": facts["primary"],
            "uptime_us": facts["uptime_us"],
            "members": list(facts["members"]),
            "hears": list(facts["hears"]),
            "links_down": [list(pair) for pair in facts["links_down"] if pair[0] in self._nodes],
            "clock_offset_us": facts["wall_us"] + age - self._own["wall_us"],
            "pauses": older(facts["pauses"], "last_ago_us"),
            "disk": older(facts["disk"], "slow_ago_us"),
            "descriptors": facts["descriptors"].copy(),
            "ended": None if facts["ended"] == LEFT else facts["ended"],
        }
        if KEY_LIST in facts:
            said["key_list"] = facts[KEY_LIST]
        if facts.get("start_fails"):
            said["start_fails"] = True
        if facts.get("not_applied"):
            said["not_applied"] = [list(pair) for pair in facts["not_applied"]]
        if facts.get("loss"):
            said["loss"] = [{"source": a, "target": b, "percent": loss / 10} for a, b, loss in facts["loss"]]
        if facts.get("small_only"):
            said["small_only"] = [[node, link] for node, link, _ in facts["small_only"]]
        if facts.get("dropped"):
            said["dropped"] = [{"id": node, "ago_us": ago + age, "why": why} for node, ago, why in facts["dropped"]]
        if facts.get("sick_nodes"):
            said["sick_nodes"] = [
                {"node": node, "symptom": symptom, "failures": failures, "probation_us": max(0, probation - age)}
                for node, symptom, failures, probation in facts["sick_nodes"]
            ]
        if files := facts.get("set_aside"):
            said["set_aside"] = [{"file": name, "bytes": size, "stays": stays} for name, size, stays in files]
        if facts.get("drains"):
            said["drains"] = True
        if facts.get("no_inodes"):
            said["no_inodes"] = True
        if facts.get("unwritable"):
            said["unwritable"] = True
        if facts.get("runtime_full"):
            said["runtime_full"] = True
        return said

    def _end(self, node: int) -> tuple[str, str] | None:
        """Return how the node's process has ended, unless there was a sign of life after that."""
        exchange, said = self._exchange, self._exchange.said.get(node)
        ends = []  # the one that says most comes first
        if said is not None and said.facts["ended"] is not None:
            ends.append((said.at, "left" if said.facts["ended"] == LEFT else "failed"))
        if node in self._left:
            ends.append(self._left[node])
        if node in exchange.dead_at:
            ends.append((exchange.dead_at[node], "died"))
        alive = max(exchange.heard_at.get(node, 0), said.at if said else 0) - TELL_US  # frames may come late
        for at, cause in () if self.rows[node]["fresh"] else ends:
            ago = duration(self._now - at)
            words = {
                "left": f"left gracefully {ago} ago",
                "died": f"its process seems to have exited {ago} ago: its address refuses connections",
                "failed": f"failed {ago} ago: {self.rows[node]['ended']}",
            }
            if at > alive and cause in words:
                return cause, words[cause]
        return None

    def _running(self, row: Row) -> tuple[str, str]:
        if row["disk"]["state"] == "hung":
            return "disk_hung", f"its disk hangs: a write has not returned for {duration(row['disk']['slow_us'])}"
        unheard = self._members - set(row["hears"])
        deaf = {node for node, each in self.rows.items() if each["fresh"]} & self._members - set(row["heard_by"])
        if unheard and unheard == deaf:
            return "cut", f"running, but it and {self._names(deaf)} do not hear each other"
        parts = [f"does not hear {self._names(unheard)}"] if unheard else []
        parts += [f"is not heard by {self._names(deaf)}"] if deaf else []
        if parts:
            return "cut", f"running, but {' and '.join(parts)}"
        if row["primary"] and not self._own["primary"]:
            return "apart", "running in a primary view without this node"
        return "apart", "running, but has not joined yet"

    def _unheard(self, row: Row) -> tuple[str, str]:
        node = row["id"]
        ages = [age for age in (row["heard_ago_us"], row["age_us"]) if age is not None]
        out = self._now - self._left[node][0] if node in self._left else None
        if row["heard_by"] and (out is None or out > FRESH_US + TELL_US):  # it is heard, but tells no facts
            return "apart", f"heard by {self._names(row['heard_by'])}, but it has not joined"
        if ages or out is not None:
            return "silent", f"not heard for {duration(min(ages, default=out or 0))}"
        return "never_heard", f"not heard since this node started {duration(self._own['uptime_us'])} ago"

    def _names(self, nodes: Iterable[int]) -> str:
        return ", ".join(map(self._config.name, sorted(nodes)))
