"""``vsync check``: what is wrong and what to do, with the output and the exit codes of a monitoring plugin."""

from __future__ import annotations

import contextlib
import re
import sys
import textwrap
import time
from collections.abc import Sequence

import click

from vsync.cli.options import daemon_options, print_json
from vsync.client.probe import probe
from vsync.errors import VsyncError
from vsync.helpers.option_types import time_type
from vsync.helpers.text import one_line
from vsync.ipc.socket_channel import connect
from vsync.monitoring.extension import load_extension
from vsync.monitoring.health import Finding, Level, findings, hosts, level, stores, unreachable
from vsync.monitoring.health.finding import Diagnosis, Site, Step, alternatives, is_primary
from vsync.monitoring.health.network import closed_direct_paths
from vsync.monitoring.health.remedies import with_remedy
from vsync.replicas.driver.replica_reports import survey
from vsync.types.status.node import Status, lock_summary

WIDTH = 80
CATCH_UP_S = 1.0  #: a replica lags if it needs longer to catch up
#: These stay in one line: a command, so that it can be pasted, and a number with its unit.
_UNBROKEN = re.compile(r"(?<=: )(?:dlm|vsync|kill) .*|\((?:dlm|vsync|journalctl) .*?\)|\d (?:s|min|h|d)\b")


class _Plugin(click.Command):
    """A usage error is UNKNOWN: its usual exit code would mean CRITICAL."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        as_json = "--json" in args
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            ctx.exit(_unknown(error.format_message(), "see vsync check --help", as_json))


@click.command(cls=_Plugin)
@daemon_options
@click.option(
    "--dir",
    "folder",
    metavar="DIR",
    help="The directory that contains the node's files. Default: the directory of the socket, or the files "
    "of the systemd service.",
)
@click.option(
    "--max-wait",
    type=time_type(0.001, 1_000_000_000),
    help="Warn if a lock request has waited longer than this, such as 2m, and advise how to end the wait.",
)
@click.option(
    "-t",
    "--timeout",
    type=time_type(0.001, 3600),
    default="3s",
    show_default=True,
    help="Report a critical problem if the daemon does not respond within this time.",
)
def check(url: str | None, as_json: bool, folder: str | None, max_wait: float | None, timeout: float) -> int:
    """Check the cluster for problems, and suggest how to fix them.

    Exit codes: 0 OK, 1 warning, 2 critical or daemon unreachable, 3 unknown or usage error.
    """
    try:
        summary, found = _examine(url, folder, max_wait, timeout)
    except (VsyncError, UnicodeError) as error:
        return _unknown(str(error), "see vsync check --help", as_json)
    except Exception as error:  # noqa: BLE001 - a traceback ends with 1, which would mean WARNING
        return _unknown(
            repr(error),
            "use the vsync command from the same release as the daemon; if you already do, report a bug",
            as_json,
        )
    return _report(summary, found, as_json)


def _examine(
    url: str | None, folder: str | None, max_wait: float | None, timeout: float
) -> tuple[str, list[Finding]]:
    from vsync.cluster.setup.diagnosis import LocalHost

    host = LocalHost.find(url, folder)
    answer = probe(host.url, timeout=min(timeout, 1), patience=max(timeout - 1, 0))
    status = answer.status
    if status is None:
        assert answer.trouble is not None
        finding = host.why_not_running(timeout) if answer.trouble.kind in ("not_running", "waiting") else None
        finding = finding or unreachable(answer.trouble, host.site(Site()))
        is_waiting = finding.code == "daemon_waiting"
        summary = finding.cause.partition("; ")[0] if is_waiting else "cannot get the daemon's status"
        return summary, [finding]
    site = host.site(Site.of(status))
    found = findings(status, site, host.beside_daemon(status, timeout))
    if is_primary(status):
        found += [with_remedy(each, site) for each in _examine_replicas(host.url, status, timeout)]
        found += [with_remedy(each, site) for each in _examine_timers(host.url, status, timeout)]
    found += [with_remedy(each, site) for each in closed_direct_paths(status)]
    if (locks := lock_summary(status)) and locks.get("longest_blocked"):  # otherwise nothing is worth the import
        found += load_extension().check(host.url, status, site, max_wait, timeout)
    return _summary(status, found), found


def _examine_replicas(url: str | None, status: Status, timeout: float) -> list[Diagnosis]:
    """A failure here must not hide the findings about the cluster."""
    with contextlib.suppress(VsyncError, TimeoutError), contextlib.closing(connect(url, "vsync")) as channel:
        before = survey(channel, timeout) or []
        if any(map(stores.is_suspect, before)):
            time.sleep(CATCH_UP_S)
            return list(stores.check_replicas(status, before, survey(channel, timeout) or []))
    return []


def _examine_timers(url: str | None, status: Status, timeout: float) -> list[Diagnosis]:
    """A failure here only costs a suggestion."""
    if hosts.stalled_nodes(status):
        with contextlib.suppress(VsyncError, TimeoutError), contextlib.closing(connect(url, "vsync")) as channel:
            return list(hosts.check_stalls(status, channel.call("nodes", "settings", {}, timeout)["settings"]))
    return []


def _summary(status: Status, found: Sequence[Finding]) -> str:
    members = sum(row["member"] for row in status["nodes"])
    view = f"{status['node']['name']} is in a view of {members} of {len(status['nodes'])} nodes"
    failed = ", ".join(dict.fromkeys(each.check for each in found if each.level))
    return "; ".join(filter(None, (failed, view if status["view"] else "no view yet")))


def _unknown(cause: str, remedy: str, as_json: bool) -> int:
    found = Diagnosis(Level.UNKNOWN, "daemon", "not_checked", cause, (), {"hint": remedy})
    return _report("nothing was checked", [with_remedy(found, Site())], as_json)


def _report(summary: str, found: Sequence[Finding], as_json: bool) -> int:
    worst = level(found)
    try:
        if as_json:
            rows = [each.as_dict() for each in found]
            print_json({"level": worst.name.lower(), "code": int(worst), "summary": summary, "findings": rows})
        else:
            click.echo(_text(f"{worst.name}: {summary}", found))
    except BrokenPipeError:  # the exit code counts, even if nobody reads on
        sys.stdout = None
    return int(worst)


def _text(head: str, found: Sequence[Finding]) -> str:
    lines = [one_line(head)]
    for each in found:
        label = each.level.name if each.level else "NOTE"
        unsure = [_paragraph("  unsure", each.uncertainty)] if each.uncertainty else []
        lines += ["", _paragraph(label, each.cause), *unsure, *_remedy(each.steps)]
    return "\n".join(lines).replace("|", r"\x7c")  # monitoring systems take what follows a bar for measurements


def _remedy(steps: Sequence[Step]) -> list[str]:
    """Return one paragraph for each step. Those of an alternative stand indented under its condition."""
    rows: list[tuple[str, str, int]] = []
    for condition, group in alternatives(steps):
        if condition:
            rows.append((f"or {condition}:" if rows else f"{condition}:", "", 0))
        rows += [(step.lead, step.command, 2 if condition else 0) for step in group]
    return [_paragraph("" if number else "  remedy", *row) for number, row in enumerate(rows)]


def _paragraph(label: str, text: str, command: str = "", indent: int = 0) -> str:
    whole = _UNBROKEN.sub(lambda words: words[0].replace(" ", "\0"), one_line(text))
    whole += " " + one_line(command).replace(" ", "\0")
    return textwrap.fill(
        whole, WIDTH, initial_indent=label.ljust(10 + indent), subsequent_indent=" " * (10 + indent),
        break_long_words=False, break_on_hyphens=False,
    ).replace("\0", " ")  # fmt: skip
