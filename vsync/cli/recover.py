"""``vsync recover``."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from vsync.cli.options import daemon_options, print_json
from vsync.cli.progress import shown_progress
from vsync.client.client import Client, connect
from vsync.errors import NotConnected, VsyncError
from vsync.helpers.accounts import user_and_group
from vsync.helpers.text_table import say

if TYPE_CHECKING:
    from vsync.recovery.plan import Plan

_COUNTER_VALUES = range(-(1 << 63), 1 << 63)


def _values(_context: click.Context, _option: click.Parameter, texts: Sequence[str]) -> dict[str, int]:
    values = {}
    for text in texts:
        name, _, number = text.rpartition("=")
        with contextlib.suppress(ValueError):
            if name and int(number) in _COUNTER_VALUES:
                values[name] = int(number)
                continue
        raise click.BadParameter(f"{text!r} is not NAME=VALUE with an integer of 64 bits")
    return values


@click.command()
@click.option(
    "--from",
    "files",
    metavar="FILE",
    multiple=True,
    help="A backup, an export, or a file that a node has set aside.",
)
@click.option(
    "--use",
    metavar="[STATE=]SOURCE",
    multiple=True,
    help="Take this source wherever nothing shows which is the newest. With STATE, take that state from it anyway.",
)
@click.option("--as-is", is_flag=True, help="Accept the disks as they are, and ignore all other sources.")
@click.option("--state", "states", metavar="NAME", multiple=True, help="Replace this state, even without a loss.")
@click.option(
    "--counter",
    "counters",
    metavar="NAME",
    multiple=True,
    help="Likewise for a counter, unless that would lower it.",
)
@click.option("--job", "jobs", metavar="NAME", multiple=True, help="Likewise for the record of a job.")
@click.option(
    "--all", "everything", is_flag=True, help="Likewise for all that the files of --from have and the disks lack."
)
@click.option(
    "--set-counter",
    "values",
    metavar="NAME=VALUE",
    multiple=True,
    callback=_values,
    help="Raise a counter to VALUE, or to a higher value that a source has.",
)
@click.option("--owner", metavar="USER", help="The owner of the counters that you set.")
@click.option("--space", default="default", metavar="NAME", help="The lockspace of the named counters and jobs.")
@click.option("--save", metavar="FILE", help="Where to save what is replaced. The default is a new file here.")
@click.option("--skip-unreadable", is_flag=True, help="Continue although a source cannot be read or saved.")
@click.option("--dry-run", is_flag=True, help="Only show the sources and the choice.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@daemon_options
def recover(
    files: tuple[str, ...], owner: str | None, save: str | None, skip_unreadable: bool, dry_run: bool, yes: bool,
    url: str | None, as_json: bool, **named: Any,
) -> int:  # fmt: skip
    """End a loss of stored data, or bring data back from a backup. Only for operators.

    After a restore, an override or the loss of most disks, replicated states, jobs and counters are refused. This
    command shows what each source has: the disks, the files that this node has set aside, the connected members,
    and the files of --from. It chooses the newest copy of each item. If nothing shows which one that is, choose
    with --use. It then asks, installs the choice with its owners and permissions, and ends the loss.

    Whatever no source has begins empty. A job may then run again in the same period, and a counter may repeat
    numbers unless you set it.

    Data that is not lost is replaced only if you name it. Running programs follow. Whatever is replaced is first
    saved to a file, which --from can read.

    If the command fails or is interrupted, run it again. What programs have changed since then waits for your
    choice. The exit code is 0 also if there was nothing to do. With --json, "changed" is true once the
    installation has begun, even if it then fails.
    """
    from vsync.cli.recovery_report import report_of, show_report
    from vsync.recovery.plan import Wishes, make_plan
    from vsync.recovery.sources import find_sources

    wishes = Wishes(owner=None if owner is None else user_and_group(owner, None)[0], **named)
    if wishes.as_is and (files or wishes.use):
        raise click.UsageError("--as-is ignores all other sources, so it excludes --from and --use")
    if wishes.everything and not files:
        raise click.UsageError("--all needs --from")
    if owner is not None and not wishes.values:
        raise click.UsageError("--owner needs --set-counter; for a state, run vsync states set")
    with connect(url, "vsync") as client, contextlib.ExitStack() as stack:
        try:
            with shown_progress("Checking") as progress:
                plan = make_plan(stack.enter_context(find_sources(client, files, progress)), wishes)
        except TimeoutError as error:
            raise click.ClickException(f"{error}; see vsync check") from None
        report = report_of(plan) | {"saved": None, "changed": False}
        if not as_json:
            show_report(report)
        try:
            if not dry_run and _may_begin(plan, skip_unreadable, yes, as_json):
                _carry_out(client, plan, report, save, skip_unreadable)
        finally:
            if as_json:
                print_json(report)
    if not as_json:
        say(_outcome(plan, bool(report["changed"])))
    return 0


def _undecided_text(plan: Plan) -> str:
    choices = (each for each in (*plan.states.values(), *plan.facts.values()) if each.action == "undecided")
    labels = ", ".join(dict.fromkeys(source.label for each in choices for source in each.holders))
    return (
        f"nothing shows which source is right for {plan.undecided} of the items, so nothing was changed; choose "
        f"with --use SOURCE, or for one state with --use STATE=SOURCE. These have them: {labels}"
    )


def _may_begin(plan: Plan, skip_unreadable: bool, yes: bool, as_json: bool) -> bool:
    if plan.undecided:
        raise click.ClickException(_undecided_text(plan))
    if plan.unread and not skip_unreadable:
        raise click.ClickException(
            f"a source that was not read may have the best copy, so nothing was changed: {plan.unread[0]}. "
            "To recover without it, add --skip-unreadable"
        )
    if plan.has_work and not yes:
        if as_json:
            raise click.UsageError("with --json, add --yes or --dry-run")
        question = "Install this choice, and end the loss?" if plan.found.losses else "Install this choice?"
        click.confirm(question, abort=True, err=True)
    return plan.has_work


def _save(client: Client, plan: Plan, file: str | None, skip_unreadable: bool) -> Path | None:
    from vsync.cluster.setup.place import writing
    from vsync.recovery.installing import save_replaced

    stem = time.strftime("replaced-%Y%m%d-%H%M%S")
    names = (f"{stem}{f'-{number}' if number > 1 else ''}.backup" for number in count(1))
    path = Path(file or next(name for name in names if not os.path.lexists(name))).absolute()
    with writing(path), shown_progress("Saving") as progress:
        missing = save_replaced(client, plan, path, progress)
    if missing is None:
        return None
    say(f"Saved what will be replaced in {path}.", err=True)
    if missing and not skip_unreadable:
        raise click.ClickException(
            f"that file lacks {'; '.join(missing)}, so nothing was changed. Run the command on another member, "
            "or add --skip-unreadable"
        )
    return path


def _carry_out(client: Client, plan: Plan, report: dict[str, Any], file: str | None, skip_unreadable: bool) -> None:
    from vsync.recovery.installing import check_unchanged, end_loss, hold_writes, install

    with _repeatable("Nothing was changed"):
        held = hold_writes(client, plan)
    report["saved"] = _save(client, plan, file, skip_unreadable)
    with _repeatable("Nothing was changed"):
        check_unchanged(client, plan)
    report["changed"] = True  # a request that fails may have taken effect
    with _repeatable("The recovery is incomplete"):
        install(client, plan, held, lambda name: say(f"Recovered {name!r}.", err=True))
        end_loss(client, plan)


@contextlib.contextmanager
def _repeatable(outcome: str) -> Iterator[None]:
    try:
        yield
    except NotConnected:
        raise
    except (VsyncError, TimeoutError, OSError) as error:
        raise click.ClickException(f"{error}. {outcome}; repeat the command") from None


def _outcome(plan: Plan, has_changed: bool) -> str:
    if has_changed:
        return "The loss has ended. Make a new backup, under a new name." if plan.found.losses else "Done."
    if plan.undecided:
        return f"Note: {_undecided_text(plan)}."
    if plan.has_work:
        return "Nothing was changed."
    if any(each.action == "keep" for each in (*plan.states.values(), *plan.facts.values())):
        return "Nothing was changed: the disks keep what they have. A counter that is not lost is never lowered."
    return "There is no loss, so nothing was changed. To replace data, use --state, --counter, --job or --all."
