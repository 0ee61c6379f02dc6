"""The clients and checkers of ``tests.lab.locks.storm`` in a trial: all modes, conversions and registers."""

import sys

from tests.lab.locks.calls import Note, Problem, What, read
from tests.lab.locks.linear import judge
from tests.lab.locks.register import judge_registers
from tests.lab.locks.storm.notes import Notes
from tests.lab.locks.storm.registers import Registers, from_data
from tests.machines.rig import eventually
from tests.trial.records import OPERATOR
from tests.trial.verdict import HANG_S
from vsync.helpers.clock import boot_us

OPTIONS = "--hot 2 --kept 2 --pace 0.5 --moves"


class Storm:
    """The checkers need a complete history, so each round of operations has a storm of its own."""

    def __init__(self, directory, seed):
        directory.mkdir()
        self._directory, self._seed = directory, seed
        self._clients, self._marks = {}, []

    def start_client(self, machine, variables, url):
        number = len(self._clients) + 1
        name = f"{machine.name}{number}"
        path = self._directory / name
        process = machine.spawn(
            f"echo $$ > {path}.pid; exec env {variables} {sys.executable} -m tests.lab.locks.storm.client {OPTIONS}"
            f" --name {name} --index {number} --number {number} --folder {self._directory}"
            f" --seed {self._seed}/{name} '{machine.name}={url}' > {path}.log 2>&1"
        )
        self._clients[name] = machine, process

    def note_stop(self, machine):
        self._marks.append(Note(boot_us(), OPERATOR, What.LEAVING, name=machine.name))

    def note_power_off(self, machine):
        names = [name for name, (host, _) in self._clients.items() if host is machine]
        self._marks += [Note(boot_us(), name, What.DIED) for name in names]

    def finish(self):
        """Stop the clients, and return the verdict of the checkers."""
        running = {name: process for name, (machine, process) in self._clients.items() if machine.is_on}
        notes = Notes(self._directory)

        def without_grant():
            notes.poll()
            return [name for name in running if notes.granted.get(name, 0) < began]

        began = boot_us()
        eventually(lambda: not without_grant(), HANG_S)
        problems = [Problem("progress", f"{name} gets no lock") for name in without_grant()]
        for name in running:
            self._clients[name][0].run(f"kill $(cat {self._directory / name}.pid)")
        eventually(lambda: all(process.poll() is not None for process in running.values()), HANG_S)
        problems += [
            Problem("exit", f"{name} hangs or has failed") for name in running if running[name].poll() != 0
        ]
        (self._directory / f"{OPERATOR}.notes").write_bytes(b"".join(mark.line() for mark in self._marks))
        notes.poll()
        history, registers = read(notes.all), Registers(self._directory)
        final = {name: from_data(registers[name].data) for name in {each.name for each in history.registers}}
        verdict = judge(history)
        verdict.problems += problems + judge_registers(history, verdict.stretches, final)
        return verdict
