"""The procedures of ``docs/disasters.md``."""

import re
import shlex

from tests.repo.pages import ROOT

#: Another command could change the host's own node, because the tests pass no ``--dir``.
EXPECTED = {"backup", "bootstrap", "nodes", "recover", "status"}


def _section(heading):
    return re.split(r"(?m)^#+ ", (ROOT / "docs/disasters.md").read_text().partition(f"# {heading}\n")[2])[0]


def printed(heading, start, **placeholders):
    """Return the arguments of the first ``vsync`` command in a section that begins with ``start``."""
    found = re.search(rf"`vsync ({re.escape(start)}[^`]*)`", _section(heading))
    assert found, (heading, start)
    return [placeholders.get(word, word) for word in shlex.split(found[1])]


def commands_of(heading, *others):
    """Return the arguments of each ``vsync`` command in the numbered steps of a section."""
    steps = re.findall(r"(?m)^\d+\. .*(?:\n   .*)*", _section(heading))
    assert steps, heading
    commands = [shlex.split(command) for command in re.findall(r"`vsync ([^`]+)`", " ".join(steps))]
    assert {words[0] for words in commands} <= {*EXPECTED, *others}, commands
    return commands
