"""The commands about job records and counters: ``dlm reset-once`` and ``delete-counter``."""

from __future__ import annotations

from contextlib import closing

import click

import dlm
from dlm.cli.output import in_space
from vsync.helpers.habits import url_option
from vsync.helpers.text_table import say

WAIT_S = 2.0  #: long enough for hosts that only look at the record


@click.command("reset-once")
@click.argument("name")
@in_space
@url_option
def reset_once(url: str | None, name: str, space_name: str) -> int:
    """Clear the record of when the periodic job NAME last ran.

    The next "dlm run --once-per" then runs the job. To see the record, run "dlm show NAME". Only the job's owner
    and operators may clear it.

    The exit code is 1 if there was no record, or if the job is running.
    """
    with closing(dlm.connect(url, space=space_name, create=False, name="dlm")) as locks:
        if not locks.reset_once(name, WAIT_S):
            say(f"dlm: no run of {name!r} is recorded", err=True)
            return 1
    say(f"the next start of {name!r} runs the job")
    return 0


@click.command("delete-counter")
@click.argument("name")
@in_space
@url_option
def delete_counter(url: str | None, name: str, space_name: str) -> int:
    """Delete the counter NAME, so that it begins again at its start value.

    Only its owner and operators may do that. To see its value, run "dlm show NAME".

    The exit code is 1 if there was no such counter.
    """
    with closing(dlm.connect(url, space=space_name, create=False, name="dlm")) as locks:
        if not locks.counter(name).delete(WAIT_S):
            say(f"dlm: there is no counter {name!r}", err=True)
            return 1
    say(f"counter {name!r} is deleted")
    return 0
