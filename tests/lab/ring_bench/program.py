"""Runs the command line of a benchmark, with the exit codes of the product's commands and without tracebacks."""

from __future__ import annotations

from collections.abc import Sequence

import click

import dlm
from vsync.errors import VsyncError


def run_program(command: click.Command, module: str, argv: Sequence[str] | None) -> int:
    """Run ``command`` as ``python -m module``, and return its exit code."""
    try:
        code = command.main(argv, f"python -m {module}", standalone_mode=False, help_option_names=["-h", "--help"])
    except click.ClickException as error:
        error.show()
        return error.exit_code
    except click.Abort:
        return 130
    except (VsyncError, dlm.DLMError) as error:
        tell(f"{module}: {error}")
        return 1
    return int(code or 0)


def tell(text: str) -> None:
    """Print progress or an error."""
    click.echo(text, err=True)
