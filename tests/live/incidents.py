"""The means to stage incidents in a cluster with static configuration."""

from __future__ import annotations

import contextlib
import io
import json
import os
import sys
import textwrap
import time
from pathlib import Path

import pytest

from dlm.cli import main as dlm_main
from tests.lab.ring.network_namespaces import NetnsCluster
from tests.transcripts import PAST, assert_well_formed, commands, says
from vsync import cli
from vsync.monitoring.health.finding import ANY_MEMBER
from vsync.testing.local_cluster import start_child

PATIENCE_S = 90


def eventually(look, good):
    """Look until it is good. It looks seldom, as each look is work for a daemon."""
    end = time.monotonic() + PATIENCE_S
    while not good(seen := look()):
        assert time.monotonic() < end, seen
        time.sleep(0.2)
    return seen


class Stage(NetnsCluster):
    """The cluster of one incident. ``ending`` ends all else that is started for it."""

    def __init__(self, ending):
        super().__init__(prefix=f"i{os.getpid()}n", net="10.0")
        for node in self.nodes:  # the transcripts show the default port
            node.addresses = tuple(address.replace(":7400", ":7410") for address in node.addresses)
        for node in self.nodes:
            self._configure(node)
        self.ending = ending

    def spawn(self, host, log, *command):
        """Start a program on this host."""
        environment = [f"VSYNC_URL={self[host].url}", f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}"]
        return self._child(log, *self.network.inside(host), "env", *environment, *command)

    def _child(self, log, *command):
        process = start_child(command, self.folder / log)
        self.ending.callback(process.wait)
        self.ending.callback(process.kill)
        return process

    def read(self, file):
        return (self.folder / file).read_text()

    def restart_with(self, host, config):
        """Restart a node with this text as its configuration."""
        self.leave(host)
        self[host].config.write_text(config)
        self.restart(host)

    def output(self, host, line):
        """Return what a command prints on this host, with the paths of an installed node."""
        program, *arguments = line.split()
        if program == "journalctl":
            text = "\n".join(self[host].log.read_text().splitlines()[-int(arguments[-1]) :])
        else:
            out = io.StringIO()
            with pytest.MonkeyPatch.context() as patch, contextlib.redirect_stdout(out):
                patch.setenv("VSYNC_URL", self[host].url)
                code = {"vsync": cli.run, "dlm": dlm_main}[program](arguments)
            text = out.getvalue()
            if arguments[0] == "check" and "--json" not in arguments:
                assert_well_formed(text, code)
        text = text.replace(str(self[host].socket), "/run/vsync/vsyncd.sock")
        return text.replace(str(self.folder), "/var/lib/vsync")

    def prints(self, transcript):
        """Wait until each command prints what the transcript quotes. ``pytest -s`` shows it."""
        quoted = commands(textwrap.dedent(transcript))
        assert quoted
        for command in quoted:
            self._prints(*command)

    def _prints(self, host, line, quoted):
        printed = eventually(lambda: self.output(host, line), lambda text: says(text, quoted))
        print(f"{host}# {line}\n{printed}")

    def follow(self, host, code, when=""):
        """Run the commands and starts in the remedy of this finding, and answer their questions."""

        def with_code():
            found = json.loads(self.output(host, "vsync check --json"))["findings"]
            return [row for row in found if row["code"] == code]

        steps = [step for step in eventually(with_code, bool)[0]["steps"] if step["when"] == when]
        assert any(step["action"] in ("run", "start") for step in steps), steps
        for step in steps:
            where = {"": host, ANY_MEMBER: "a"}.get(step["host"], step["host"])
            if step["action"] == "start":
                self.restart(where)
            elif step["action"] == "run":
                self._type(where, step["command"])

    def _type(self, host, line):
        """Run a command whose input is a terminal, as some ask only there."""
        keyboard, terminal = os.openpty()
        self.ending.callback(os.close, keyboard)
        self.ending.callback(os.close, terminal)
        os.write(keyboard, b"y\n")
        command = self.spawn(host, "remedy.log", "sh", "-c", f"{line} < {os.ttyname(terminal)}")
        assert command.wait(PATIENCE_S) == 0, self.read("remedy.log")

    def well(self, hosts=None):
        """Wait until no node finds anything wrong."""

        def causes():
            replies = (json.loads(self.output(host, "vsync check --json")) for host in hosts or self.names)
            return [row["cause"] for reply in replies for row in reply["findings"]]

        eventually(causes, lambda found: all(map(PAST.search, found)))
