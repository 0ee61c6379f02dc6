"""An operator who runs the real ``vsync backup`` and ``vsync recover``, with real files.

STATE-BACKUP  A backup has every write that was confirmed before it began, unless it says that it may not.
STATE-CHOICE  A recovery installs all confirmed writes that its sources have, unless the operator has chosen.
STATE-KEPT    No backup replaces a file that has confirmed writes which it lacks.

The ledger takes a backup for a read, so an unconfirmed write in it breaks STATE-ORDER when it is taken back.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import cached_property, partial
from importlib import import_module
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

import click

from tests.lab.patches import Altered
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.machine import SetAside
from tests.lab.ring.states.copy import Stored, stored_copies
from tests.lab.ring.states.ledger import Known
from tests.lab.ring.states.program import Call, Program
from tests.lab.ring.states.terminal import Terminal
from vsync.backup.file import STATES, open_backup
from vsync.backup.making import write_backup
from vsync.cli import recovery_report
from vsync.errors import VsyncError
from vsync.runtime.storage.store_file import StoreFile
from vsync.services.states.catalog import GLOBAL, STATE, Catalog
from vsync.store.copies import EMPTY
from vsync.testing.evs_views import Violation

if TYPE_CHECKING:
    from tests.lab.ring.states.world import World

_cli = import_module("vsync.cli.recover")
_REFUSALS = (VsyncError, TimeoutError, click.ClickException)


class Backups:
    """The operator's files, and the two commands."""

    def __init__(self, world: World) -> None:
        self.world, self.rng = world, Random(f"states/backups/{world.plan.options.seed}")
        self.files: dict[str, Mapping[str, Stored]] = {}  #: the backups, the oldest first, each with its states
        self.unconfirmed: set[str] = set()  #: files that say that they may have unconfirmed writes
        self._copied: dict[str, tuple[SetAside, Mapping[str, Stored]]] = {}  # files that nodes have set aside
        self._numbers, self._stack = count(1), contextlib.ExitStack()

    def close(self) -> None:
        """Delete the files."""
        self._stack.close()

    @cached_property
    def _folder(self) -> Path:
        return Path(self._stack.enter_context(TemporaryDirectory(prefix="vsync-sim-"))).resolve()

    def _new_path(self, stem: str) -> str:
        return str(self._folder / f"{stem}{next(self._numbers)}")

    def _start(self, host: SimNode, verb: str, flow: Callable[[Program], Awaitable[str]]) -> Call:
        world = self.world
        program = world.program_at(host, is_new=True)
        program.is_closing = True

        async def run() -> str:
            try:
                outcome = await flow(program)
            except _REFUSALS as error:
                outcome = type(error).__name__
                self._say(program, f"{verb}: {error}")
            world.cluster.scheduler.after(0, program.kill)
            return outcome

        return world.start(program, verb, run())

    def _say(self, program: Program, text: str) -> None:
        self.world.say(f"{program}: {text}".replace(f"{self._folder}/", ""))

    def _known(self) -> dict[str, Known]:
        return {name: ledger.known() for name, ledger in self.world.ledgers.items()}

    # -- vsync backup

    def back_up(self, host: SimNode, replaces: bool = False) -> Call:
        """Start the command. ``replaces``: like a periodic job, it names the last file again."""
        path = list(self.files)[-1] if replaces and self.files else self._new_path("backup")
        return self._start(host, "vsync backup", partial(self._back_up, path))

    async def _back_up(self, path: str, program: Program) -> str:
        terminal, before = Terminal(program), self._known()
        written = await terminal.run(lambda: write_backup(terminal.connect(), path, may_replace=True))
        earlier, saved = self.files.pop(path, {}), self._read(program, path, before)
        for name, copy in earlier.items():
            ledger = self.world.ledgers[name]
            if self.world.must_survive(name) and not ledger.has_replacements:
                _check_includes("KEPT", f"{program} replaces a backup", ledger.confirmed(*copy), saved.get(name))
        self.files[path] = saved
        return "own copy" if written.own_copy else "incomplete" if written.missing else "ok"

    def _read(self, program: Program, path: str, before: Mapping[str, Known]) -> dict[str, Stored]:
        with open_backup(path) as file:
            store = file.stores[STATES]
            saved = stored_copies(store.rows, store.read_block, self.world.ledgers)
        self._say(program, f"{path} has {saved} {file.own_copy} {store.gaps}")
        if file.own_copy:
            self.unconfirmed.add(path)
        rows = program.node.copies[STATES].rows if STATES in program.node.copies else {}
        for name, known in () if file.own_copy else before.items():
            if name not in saved and self.world.ledgers[name].permits and STATE + name.encode() not in rows:
                continue  # an operator has accepted that no source has it
            if self.world.is_covered(name) and (name in saved or not store.gaps):
                self.world.ledgers[name].saved(program, known, *saved.get(name, ("", [])))
                self.world.met["backup judged"] += 1
        return saved

    # -- vsync recover

    def recover(self, host: SimNode, files: Sequence[str] | None = None, *options: str) -> Call:
        """Start the command, by default with some of all files, and repeat it as far as its messages advise."""
        if files is None:
            files = [path for path in (*self.files, *self.set_aside()) if self.rng.random() < 0.7]
        return self._start(host, "vsync recover", partial(self._recover, files, list(options)))

    def set_aside(self) -> list[str]:
        """Copy the files that the nodes have set aside, and return their paths."""
        for host in self.world.cluster.nodes.values():
            for file in host.set_aside:
                if file.store == STATES and not any(file is each for each, _ in self._copied.values()):
                    StoreFile(self._folder, STATES, host.config.cluster, host.id).create(file.copy, [file.blocks])
                    (self._folder / "states.db").rename(path := self._new_path("states.db.unusable"))
                    self._copied[path] = file, stored_copies(file.copy.rows, file.blocks.get, self.world.ledgers)
                    self.unconfirmed.add(path)
        return list(self._copied)

    async def _recover(self, files: Sequence[str], options: list[str], program: Program) -> str:
        given = options.count("--use")
        while True:
            attempt = _Attempt(self, program, files, options, options.count("--use") > given)
            try:
                return await attempt.run(self._new_path("replaced"))
            except click.ClickException as error:
                self._say(program, error.message)
                if "add --skip-unreadable" in error.message:
                    options.append("--skip-unreadable")
                elif "choose with --use" in error.message and (wish := attempt.wish()) not in options:
                    options += "--use", wish
                    self.world.met["choice left to the operator"] += 1
                else:
                    raise


class _Attempt:
    """One run of ``vsync recover``, and what its sources really had when it showed them."""

    def __init__(
        self, backups: Backups, program: Program, files: Sequence[str], options: Sequence[str], was_undecided: bool
    ) -> None:
        self._was_undecided = was_undecided
        self._backups, self._world, self._program = backups, backups.world, program
        self._files, self._options, self._terminal = files, options, Terminal(program)
        self._before = backups._known()
        self._sources = {path: backups.files.get(path) or backups._copied.get(path, ({}, {}))[1] for path in files}
        self._members: dict[str, Mapping[str, Stored]] = {}
        self._report: Mapping[str, Any] = {}
        self._lineage, self._is_confirmed = 0, False

    async def run(self, saved: str) -> str:
        args = [*self._options, "--save", saved, *(word for path in self._files for word in ("--from", path))]
        say = partial(self._backups._say, self._program)
        say(f"vsync recover {' '.join(args)}")
        patches = {
            (_cli, "connect"): self._terminal.connect,
            (_cli, "say"): lambda text, **_: say(text),
            (_cli, "click"): Altered(click, confirm=self._confirm),
            (recovery_report, "show_report"): self._show,
        }
        await self._terminal.run(partial(_cli.recover.main, args, standalone_mode=False), patches)
        if Path(saved).exists():
            self._backups._read(self._program, saved, self._before)
        if self._is_confirmed:
            self._check()
        return "ok" if self._is_confirmed else "nothing to do"

    def wish(self) -> str:
        """Return an argument of ``--use`` that decides about a state."""
        row = next(each for each in self._report["states"] if each["action"] == "undecided")
        source = self._backups.rng.choice(row["copies"])["source"]
        return source if "--use" not in self._options else f"{row['name']}={source}"

    def _show(self, report: Mapping[str, Any]) -> None:
        self._report, self._lineage = report, _lineage_of(self._program.node.core.stores[STATES].rows)
        self._backups._say(self._program, f"sees {report['losses']} {report['states']}")
        self._sources["disks"] = self._on_disks()
        pids = {row["source"].partition(":")[2] for row in report["sources"] if row["kind"] == "member"}
        for each in self._world.programs:
            if str(each.number) in pids:
                self._members[str(each)] = {each.ledger.name: Stored(each.generation, each.copy.numbers[:])}

    def _confirm(self, *_: object, **__: object) -> None:
        """Programs start and write while the operator reads."""
        if pause := self._backups.rng.choice([0, 0, 0.1, 1]):
            self._world.burst()
            self._terminal.sleep(pause)
        self._is_confirmed = True
        for name, ledger in self._world.ledgers.items():
            ledger.permits += bool(self._report["losses"]) or self._is_named(name)
            ledger.has_replacements |= self._is_named(name)

    def _is_named(self, name: str) -> bool:
        return name in self._options or "--all" in self._options

    def _on_disks(self) -> dict[str, Stored]:
        """Return the newest copies of the lineage that was shown."""
        hosts = [each for each in self._world.cluster.nodes.values() if self._world.guarantee.has_copy(each)]
        hosts = [each for each in hosts if _lineage_of(each.copies[STATES].rows) == self._lineage]
        if (host := max(hosts, key=lambda each: each.copies[STATES].stamp or EMPTY, default=None)) is None:
            return {}
        return stored_copies(host.copies[STATES].rows, host.blocks.get, self._world.ledgers)

    def _check(self) -> None:
        world, installed = self._world, self._on_disks()
        for row in self._report["states"]:
            name = row["name"]
            if row["action"] == "intact" or not world.must_survive(name) or name not in installed:
                continue
            sources = self._files if self._is_named(name) else self._sources
            copies = {each: self._sources[each][name] for each in sources if name in self._sources[each]}
            if not self._is_named(name):
                copies |= {label: states[name] for label, states in self._members.items() if name in states}
            may_be_undecided = self._backups.unconfirmed & {*copies} or not _are_prefixes(copies.values())
            if self._was_undecided or ("--use" in self._options and may_be_undecided):
                continue
            world.met[f"choice judged: {row['action']}"] += 1
            for source, copy in copies.items():
                what = f"{self._program} has been shown {Path(source).name}, and recovers {name}"
                _check_includes("CHOICE", what, world.ledgers[name].confirmed(*copy), installed[name])


def _lineage_of(rows: Mapping[bytes, bytes]) -> int:
    return Catalog({key: row for key, row in rows.items() if key == GLOBAL}).whole_since


def _are_prefixes(copies: Iterable[Stored]) -> bool:
    lists = sorted(([each.generation, *map(abs, each.numbers)] for each in copies), key=len)
    return all(each == lists[-1][: len(each)] for each in lists)


def _check_includes(rule: str, what: str, numbers: Sequence[int], copy: Stored | None) -> None:
    if lacking := [each for each in numbers if copy is None or each not in map(abs, copy.numbers)]:
        raise Violation(f"STATE-{rule}", f"{what} with {copy}, which lacks the confirmed writes {lacking}")
