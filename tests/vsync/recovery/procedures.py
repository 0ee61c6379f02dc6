"""The procedures of ``docs/disasters.md``."""

import re
import shlex

from tests.repo.pages import ROOT

#: Another command could change the host's own node, because the tests pass no ``--dir``.
EXPECTED = {"backup", "bootstrap", "nodes", "recover", "status"}


def commands_of(heading, *others):
    """Return the arguments of each ``vsync`` command in the numbered steps of a section."""
    section = re.split(r"(?m)^#+ ", (ROOT / "docs/disasters.md").read_text().partition(f"# {heading}\n")[2])[0]
    steps = re.findall(r"(?m)^\d+\. .*(?:\n   .*)*", section)
    assert steps, heading
    commands = [shlex.split(command) for command in re.findall(r"`vsync ([^`]+)`", " ".join(steps))]
    assert {words[0] for words in commands} <= {*EXPECTED, *others}, commands
    return commands
