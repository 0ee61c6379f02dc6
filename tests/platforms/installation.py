"""What the tests ask of a cluster of nodes, whichever platform runs it."""

import json
import re

from tests.frameworks.pages import ROOT
from tests.platforms.rig import eventually


def printed(page, beginning):
    """Return the words in backquotes on a page of the manual that begin like this."""
    (words,) = set(re.findall(rf"`({re.escape(beginning)}[^`]*)`", (ROOT / "docs" / page).read_text()))
    return words


def fences_in(log):
    """Return the fencing tokens that the example application has printed."""
    return [int(each) for each in re.findall(r"working with fence (\d+)\n", log)]


class Installation:
    """A subclass has ``first_node``, and the methods ``attempt_in``, ``working`` and ``describe``."""

    def run_in(self, container, command):
        done = self.attempt_in(container, command)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def nodes(self):
        """Return the state and the votes of each node, by its name."""
        output = self.attempt_in(self.first_node, "vsync nodes --json").stdout
        return {row["name"]: (row["state"], row["votes"]) for row in json.loads(output or "{}").get("nodes", ())}

    def findings(self):
        """Return the level of each finding of ``vsync check``, by its code."""
        output = self.attempt_in(self.first_node, "vsync check --json").stdout
        return {each["code"]: each["level"] for each in json.loads(output)["findings"]}

    def wait_for_voters(self, names):
        """Wait until exactly these nodes exist and vote, and ``vsync check`` finds nothing critical."""
        eventually(lambda: self.nodes() == dict.fromkeys(names, ("member", 1)), "the voters")
        eventually(lambda: "critical" not in self.findings().values(), "a check without a critical finding")

    def holder(self, after=0):
        """Wait until one replica of the application works with a higher fence. Return its name and that fence."""

        def working():
            found = self.working()
            return max(found.values(), default=0) > after and found

        (only,) = eventually(working, "the application").items()
        return only
