"""``vsync drain``: wait until this node can be stopped without the loss of a lock."""

from __future__ import annotations

import time
from typing import Any

import click

from vsync.client.client import Client, connect
from vsync.errors import VsyncError
from vsync.helpers.json_output import json_text
from vsync.helpers.text import as_word, break_command, process_text
from vsync.helpers.text_table import say

POLL_S = 0.1
CALL_S = 10.0
WAY_BACK = "The node is still draining; run vsync drain --undo to cancel the drain."

Report = dict[str, Any]


def drain_node(url: str | None, as_json: bool, timeout: float, undo: bool) -> bool:
    """Return True if the node is drained, or if the drain was undone as requested."""
    with connect(url, "vsync") as client:
        report, node = _ask(client, not undo), as_word(client.node)
        if not undo:
            for warning in report.get("warnings", ()):
                say(f"warning: {warning['cause']}; {warning['remedy']}", err=True)
            report = _wait(client, report, timeout)
    drained = bool(report["draining"]) and not report["held"]
    if as_json:
        click.echo(json_text({"drained": drained, **report}, indent=2))
    elif undo:
        say(f"node {node} grants locks again")
    elif drained and (kept := report.get("kept")):
        locks, keep_s = f"{kept} kept lock{'s' * (kept > 1)}", report["keep_us"] / 1e6
        say(f"node {node} is drained except for {locks}: restart it so that it is back within {keep_s:g} s")
    elif drained:
        say(f"node {node} is drained: it holds no locks and grants no new ones")
    elif report["held"]:
        _name_holders(f"vsync: node {node} still has locks after {timeout:g} s:", report)
        say("Repeat the command to wait longer, or stop these programs.", err=True)
        _suggest_breaks(report)
        say(WAY_BACK, err=True)
    else:
        say("vsync: the drain was cancelled by another command", err=True)
    return undo or drained


def _ask(client: Client, on: bool | None = None) -> Report:
    if "dlm" not in client.channel.welcome["services"]:
        raise VsyncError("this node runs no lock service, so there is nothing to drain")
    report: Report = client.channel.call("dlm", "drain", {"on": on}, CALL_S)
    return report


def _wait(client: Client, report: Report, timeout: float) -> Report:
    """Return the last report. The quorum may change meanwhile, as another node stops."""
    end, warned = time.monotonic() + timeout, _warn(report, "")
    if report["held"] and timeout:
        _name_holders("waiting for:", report)
    try:
        while report["held"] and time.monotonic() < end:
            time.sleep(POLL_S)
            report = _ask(client)
            warned = _warn(report, warned)
    except KeyboardInterrupt:
        say(WAY_BACK, err=True)
        raise
    return report


def _warn(report: Report, said: str) -> str:
    """Say what a stop would mean for the quorum, unless that is ``said`` already. Return the text."""
    after, text = report["without_node"], ""
    if after is None:
        text = "this node currently has no quorum; vsync status shows why"
    elif not after["primary"]:
        text = f"the cluster loses its quorum if this node stops: {after['why']}"
    if text and text != said:
        say(f"warning: {text}", err=True)
    return text


def _name_holders(heading: str, report: Report) -> None:
    say(heading, err=True)
    for row in report["held"]:
        lock = "a lock" if row["name"] is None else repr(row["name"])
        where = "" if row["space"] == "default" else f" of lockspace {as_word(row['space'])}"
        if row["orphan"]:
            say(f"  process {row['pid']} has left {lock}{where} as an orphan", err=True)
        else:
            who = process_text(row["pid"], as_word(row["program"]))
            say(f"  {who} holds {lock}{where} in {row['mode']}", err=True)
    if report["more"]:
        say("  and more; dlm ls lists all locks", err=True)


def _suggest_breaks(report: Report) -> None:
    """A break needs a quorum, and is suggested only with its token."""
    rows = [row for row in report["held"] if row["fence"]] if report["without_node"] is not None else []
    if rows:
        say("If a program is stuck, take its lock away:", err=True)
    for row in rows:
        say(f"  {break_command(row['name'], row['fence'], row['space'])}", err=True)
