"""The means to stage incidents, and to compare what commands print with docs/incidents.md."""

from __future__ import annotations

import contextlib
import io
import json
import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from dlm.cli import main as dlm_main
from tests.waiting import until
from vsync import cli
from vsync.health import Level
from vsync.health.steps import ANY_MEMBER
from vsync.testing.local_cluster import start_child
from vsync.testing.network_namespaces import NetnsCluster

PAGE = Path(__file__).parents[2] / "docs/incidents.md"
PATIENCE_S = 90
#: What differs from run to run: times, process ids, numbers of open files.
VARIES = re.compile(r"[\d.]+ ?(?:ms|s|min)\b|(?<=process )\d+|(?<=pid )\d+|(?<=-CONT )\d+|\d+(?= of \d+ are open)")
#: Findings about the last minutes. A busy machine causes them, too.
PAST = re.compile("stalled for|is slow|re-formed|dropped out|have lost")


def sections():
    """Return the commands of each incident: host, command line, quoted output."""
    found = {}
    for title, text in re.findall(r"^### (.*?)\n(.*?)(?=^##|\Z)", PAGE.read_text(), re.DOTALL | re.MULTILINE):
        commands = re.findall(r"^(\w)# (.*?)\n(.*?)(?=^\w# |^```)", text, re.DOTALL | re.MULTILINE)
        found[title.lower().replace(" ", "_")] = commands
    return found


def says(printed, quoted):
    """True if each quoted paragraph is printed. There is no other finding, unless a busy machine can cause it."""

    def words(text):
        return VARIES.sub("N", " ".join(text.split()))

    if head := re.match(r"(?:OK|WARNING|CRITICAL): .*", quoted):
        parts, there = (re.split("[:;,] ", line) for line in (head[0], printed.partition("\n")[0]))
        found = [each for each in printed.split("\n\n")[1:] if not PAST.search(words(each))]
        if not set(parts) <= set(there) or len(found) != quoted.count("\n\n"):
            return False
        quoted = quoted[head.end() :]
    return all(words(part) in words(printed) for part in re.split("\n\n|…", quoted))


def eventually(look, good):
    """Look until it is good. It looks seldom, as each look is work for a daemon."""
    end = time.monotonic() + PATIENCE_S
    while not good(seen := look()):
        assert time.monotonic() < end, seen
        time.sleep(0.2)
    return seen


class Stage(NetnsCluster):
    """The cluster of one incident. ``ending`` ends all else that is started for it."""

    def __init__(self, incident, ending, nodes=3, links=1, **settings):
        super().__init__(nodes=nodes, links=links, prefix=f"i{os.getpid()}n", net="10.0", **settings)
        for node in self.nodes:  # the manual shows the default port
            node.addresses = tuple(address.replace(":7400", ":7410") for address in node.addresses)
        for node in self.nodes:
            self._configure(node)
        self.incident, self.ending = incident, ending
        self.programs = {}  #: Python code that a node runs instead of the plain daemon
        self._own_folder = False  # file systems in it are unmounted first
        ending.callback(shutil.rmtree, self.folder)

    def _command(self, node):
        command = super()._command(node)
        if node.name in self.programs:
            at = command.index("-m")
            command[at : at + 2] = ["-c", self.programs[node.name]]
        return command

    def spawn(self, host, log, *command):
        """Start a program on this host."""
        environment = [f"VSYNC_URL={self[host].url}", f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}"]
        return self._child(log, *self.network.inside(host), "env", *environment, *command)

    def _child(self, log, *command):
        process = start_child(command, self.folder / log)
        self.ending.callback(process.wait)
        self.ending.callback(process.kill)
        return process

    def small_disk(self, host):
        """Put the state directory on a file system of 2 MiB."""
        state = self.folder / host
        state.mkdir()
        if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2m", "tmpfs", state], check=False).returncode:
            pytest.skip("no file system can be mounted here")
        self.ending.callback(subprocess.run, ["umount", "--lazy", state], check=True)
        return state

    def served_disk(self, host):
        """Put the state directory on a FUSE file system. Return the process that serves it."""
        if not shutil.which("bindfs"):
            pytest.skip("bindfs is not installed")
        state, behind = self.folder / host, self.folder / "behind"
        state.mkdir()
        behind.mkdir()
        server = self._child("bindfs.log", "bindfs", "-f", behind, state)
        until(lambda: state.is_mount() or server.poll() is not None, "the mount", PATIENCE_S)
        if not state.is_mount():
            pytest.skip(f"FUSE cannot be used here: {self.read('bindfs.log')}")
        self.ending.callback(subprocess.run, ["umount", "--lazy", state], check=True)
        return server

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
        elif program == "cat":
            text = self.read(*arguments)
        else:
            out = io.StringIO()
            with pytest.MonkeyPatch.context() as patch, contextlib.redirect_stdout(out):
                patch.setenv("VSYNC_URL", self[host].url)
                code = {"vsync": cli.run, "dlm": dlm_main}[program](arguments)
            text = out.getvalue()
            if arguments[0] == "check" and "--json" not in arguments:
                assert text.startswith(f"{Level(code).name}: ")
                assert max(map(len, text.splitlines()[1:]), default=0) <= 80, text
        text = text.replace(str(self[host].socket), "/run/vsync/vsyncd.sock")
        return text.replace(str(self.folder), "/var/lib/vsync")

    def as_on_the_page(self):
        """Wait until each command prints what the page quotes. ``pytest -s`` shows it."""
        for command in sections()[self.incident]:
            self._prints(*command)

    def _prints(self, host, line, quoted):
        printed = eventually(lambda: self.output(host, line), lambda text: says(text, quoted))
        print(f"{host}# {line}\n{printed}")

    def follow(self, host, code, when="", answer="y"):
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
                self._type(where, step["command"], answer)

    def _type(self, host, line, answer):
        """Run a command whose input is a terminal, as some ask only there."""
        keyboard, terminal = os.openpty()
        self.ending.callback(os.close, keyboard)
        self.ending.callback(os.close, terminal)
        os.write(keyboard, f"{answer}\n".encode())
        command = self.spawn(host, "remedy.log", "sh", "-c", f"{line} < {os.ttyname(terminal)}")
        assert command.wait(PATIENCE_S) == 0, self.read("remedy.log")

    def well(self, hosts=None):
        """Wait until no node finds anything wrong."""

        def causes():
            replies = (json.loads(self.output(host, "vsync check --json")) for host in hosts or self.names)
            return [row["cause"] for reply in replies for row in reply["findings"]]

        eventually(causes, lambda found: all(map(PAST.search, found)))
