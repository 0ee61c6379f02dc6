"""Runs copies of ``replica_program.py``, and compares their states with the writes that were confirmed."""

import itertools
import json
import select
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

PROGRAM = Path(__file__).with_name("replica_program.py")
SHARED = ("busy", "busy-tally", "idle")  #: the states that all programs have


class Program:
    def __init__(self, kind, url, key, states, env):
        self.key = key
        command = [sys.executable, "-P", PROGRAM, kind, url, key, *states]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = subprocess.Popen(command, env=env, text=True, preexec_fn=die_with_parent(), **pipes)

    def ask(self, command):
        """Return the result of a command. Fails if any call of the program has raised."""
        print(command, file=self.process.stdin, flush=True)
        assert select.select([self.process.stdout], [], [], 90)[0], f"{self.key} does not answer {command}"
        line = self.process.stdout.readline()
        assert line, f"{self.key} has exited during {command}"
        result, errors = json.loads(line)
        assert not errors, f"{self.key}: {errors}"
        return result

    def wait_for_progress(self):
        before = {name: count for name, count in self.ask("counts").items() if name.startswith("busy")}

        def has_written():
            counts = self.ask("counts")
            return all(counts[name] > count for name, count in before.items())

        until(has_written, f"new writes of {self.key}")

    def kill(self):
        self.process.kill()
        self.process.communicate()


class Fleet:
    def __init__(self):
        self.programs = []
        self._numbers = itertools.count(1)
        self._confirmed = defaultdict(dict)  #: by state and key
        self._generations = {}

    def start(self, kind, url, states=SHARED, env=None):
        """Return a program that has joined its groups. It may not have the states yet."""
        program = Program(kind, url, f"{kind}-{next(self._numbers)}", states, env)
        self.programs.append(program)
        program.ask("counts")
        return program

    def stop(self, program):
        """Stop a program gracefully, and return whether each state was handed over."""
        self._pause(program)
        handed_over = program.ask("close")
        self.programs.remove(program)
        program.kill()
        return handed_over

    def fill(self):
        """Let each program write to each of its states, and note the first generations."""
        for program in self.programs:
            program.ask("write_idle")
            for name, (_, generation) in program.ask("read").items():
                assert self._generations.setdefault(name, generation) == generation, name
        self.wait_for_progress()

    def wait_for_progress(self):
        for program in self.programs:
            program.wait_for_progress()

    def wait_until_current(self):
        until(lambda: all(program.ask("current") for program in self.programs), "current copies")

    def verify(self):
        """Every copy has exactly the confirmed writes, in its first generation."""
        for program in self.programs:
            self._pause(program)
        for program in self.programs:
            for name, (counts, generation) in program.ask("read").items():
                assert counts, name
                assert counts == self._confirmed[name], f"{name} at {program.key}"
                assert generation == self._generations[name], name
        print(sum(sum(counts.values()) for counts in self._confirmed.values()), "confirmed writes")

    def _pause(self, program):
        for name, count in program.ask("pause").items():
            if count:
                self._confirmed[name][program.key] = count

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for program in self.programs:
            program.kill()
