"""Carries out a plan. The loss of a store ends last, so the command can be repeated after any failure.

A state that has been installed is no longer lost, and a repetition leaves it alone.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Mapping
from pathlib import Path

import msgpack

from vsync.backup.file import FACTS, STATES, Progress
from vsync.backup.making import write_backup
from vsync.backup.node_copy import NodeCopy
from vsync.client.client import Client
from vsync.errors import RequestFailed, VsyncError
from vsync.recovery.plan import INSTALL, KEEP, Plan
from vsync.recovery.sources import MEMBER, WAIT_S, Found, StateCopy, read_disks, stored_facts
from vsync.replicas.admin import Follower, Import, ask
from vsync.replicas.link import LONGEST_PAUSE_S, Answer
from vsync.replicas.offers import STORE, Reach, seen_argument
from vsync.services.states.catalog import Catalog
from vsync.services.states.messages import REPLACING, RESERVED
from vsync.types.limits import STATES_PREFIX

MEMBER_S = 30.0  #: how long a member may take to begin storing its copy
MEMBER_UPLOADS = 3  #: how often it may begin that in vain
SHOWN = 10  #: refused rows in an error


def hold_writes(client: Client, plan: Plan) -> dict[str, StateImport]:
    """Before ``save_replaced``: delay the writes to the states that are in use and will be replaced."""
    found, held = plan.found, {}
    for name, choice in plan.states.items():
        if choice.action == INSTALL and name in found.disks.states and not found.is_lost(name):
            held[name] = StateImport(Follower(client, name, WAIT_S), name, plan)
            held[name].hold()
    return held


def save_replaced(client: Client, plan: Plan, path: Path, progress: Progress) -> list[str] | None:
    """Save what the plan replaces, and return what could not be read. ``None`` means that it replaces nothing."""
    disks = plan.found.disks
    states = [name for name, each in plan.states.items() if each.action == INSTALL and name in disks.states]
    with_facts = not plan.rows.keys().isdisjoint(disks.facts)
    if not states and not with_facts:
        return None
    return write_backup(client, path, states=states, with_facts=with_facts, progress=progress).missing


def install(
    client: Client, plan: Plan, held: Mapping[str, StateImport], on_installed: Callable[[str], None]
) -> None:
    """Raises ``VsyncError`` and ``TimeoutError``. ``on_installed`` gets the name of each state."""
    if plan.limits:
        _raise_limits(client, plan.limits)
    if plan.rows:
        _install_facts(client, plan)
    for name, choice in plan.states.items():
        has_members = any(source.kind == MEMBER for source in choice.holders)
        if choice.action == INSTALL or (choice.action == KEEP and has_members and plan.found.is_lost(name)):
            assert choice.source is not None
            state = held.get(name) or StateImport(Follower(client, name, WAIT_S), name, plan)
            state.install(choice.source.states[name], choice.source.label)
            on_installed(name)


def end_loss(client: Client, plan: Plan) -> None:
    """Let programs use each store that was lost. Raises like ``install``."""
    found = plan.found
    if not found.losses:
        return
    node = NodeCopy(client)
    if not node.is_older and Catalog(node.store(STATES).rows).whole_since != found.catalog.whole_since:
        raise VsyncError("the cluster has had another loss in the meantime")
    if STATES in found.losses:
        ask(client, "accept_loss", {}, WAIT_S)
    if FACTS in found.losses:  # last, because a repetition must not set a counter that programs have used since
        stored_facts().end_doubt(client, WAIT_S)


def check_unchanged(client: Client, plan: Plan) -> None:
    """While the command was asking and saving, another one may have ended the loss, or a disk may have returned."""

    def compared(found: Found) -> object:
        rows = [found.disks.facts.get(key) for key in plan.rows if FACTS in found.losses]
        states = {name: found.disks.states[name] for name in found.lost_states}
        return found.losses.keys(), found.catalog.whole_since, rows, states

    if plan.found.losses and compared(read_disks(client)) != compared(plan.found):
        raise VsyncError("the lost data has changed since it was shown")


def _raise_limits(client: Client, limits: Mapping[str, int]) -> None:
    """The nodes refuse this while one is absent or runs 0.7.0. A state that then does not fit names the remedy."""
    now = ask(client, "limits", {}, WAIT_S)["settings"]
    wanted = {STATES_PREFIX + key: value for key, value in limits.items()}
    if higher := {key: value for key, value in wanted.items() if value > now.get(key, value)}:
        with contextlib.suppress(RequestFailed):
            ask(client, "set_limits", {"settings": higher}, WAIT_S)


def _install_facts(client: Client, plan: Plan) -> None:
    facts = stored_facts()
    if refused := facts.install(client, plan.rows, WAIT_S, before=plan.found.disks.facts):
        items = list(facts.describe({key: plan.rows[key] for key in refused}))
        texts = [f"{item.kind} {item.name!r}: {refused[item.key].text}" for item in items[:SHOWN]]
        raise VsyncError(f"{len(items)} of the facts were not installed ({'; '.join(texts)})")


class StateImport(Import):
    """Replaces a state only while that is the one which the plan has found, with no entry that was not saved."""

    def __init__(self, follower: Follower, name: str, plan: Plan) -> None:
        source = plan.states[name].source
        assert source is not None
        super().__init__(follower, name, source.states[name].kind, None)
        self._plan, before = plan, plan.found.disks.states.get(name)
        self._saved = (before and before.last_entry) or 0  # the file is written later, so it has at least this
        self._checkpoint = b""  # the newest one of the generation that is replaced

    def hold(self) -> None:
        """Claim the upload, which makes the nodes delay writes."""
        self.follow()
        self._step("claim")
        self._saved = self.follow()["index"]

    def _save(self, replaced: Answer) -> Reach:
        return tuple(replaced["generation"]), self._saved

    def follow(self) -> Answer:
        """Return a plan, unless the state is another one than the recovery has found."""
        if self._has_changed(answer := self._follower.follow()):
            raise RequestFailed("overtaken", f"a program has resumed, created or deleted {self._name!r} meanwhile")
        return answer

    def _has_changed(self, answer: Answer) -> bool:
        before = self._plan.found.disks.states.get(self._name)
        return (tuple(answer["generation"]) if answer["exists"] else None) != (before.place if before else None)

    def _is_installed(self, answer: Answer) -> bool:
        """True once a member or a node has begun the new generation. Raises if another command has been faster."""
        if not self._has_changed(answer):
            return False
        checkpoint = _checkpoint_of(answer)
        if not answer["exists"] or (checkpoint.startswith(REPLACING) and checkpoint != self._checkpoint):
            raise RequestFailed("overtaken", f"another command has replaced or deleted {self._name!r} meanwhile")
        return True

    def install(self, copy: StateCopy, label: str) -> None:
        """Begin a generation with this copy, and leave the group."""
        answer, access = self.follow(), self._plan.access(self._name)
        seen, self._checkpoint = seen_argument(answer, self._plan.seen(self._name)), _checkpoint_of(answer)
        if copy.contents is not None:
            owner, permissions = (None, None) if access is None else (access[:2], access[2])
            self.run(
                copy.contents(), {"since": answer["since"], "version": copy.version, **seen}, owner, permissions
            )
        elif copy.member is not None:
            self._let_member_store(access, label, msgpack.packb((STORE, copy.member, seen.get("seen", ()))))
        else:
            self._resume(seen)
        self._follower.group.leave()

    def _resume(self, seen: Answer) -> None:
        """Accepting the loss would do the same, but would not tell the members that their copies were seen."""
        while not self._is_installed(self._follower.follow()):
            try:
                self._follower.ask("resume", **seen)
            except RequestFailed as error:
                if error.code != "again":
                    raise

    def _let_member_store(self, access: tuple[int, int, int] | None, label: str, hint: bytes) -> None:
        owned = {"owner": access[:2], "permissions": access[2]} if access else {}
        if owned and not self.follow()["exists"]:  # else it would belong to the member's user at first
            self._repeat("claim", upload=RESERVED, **owned)
        deadline, uploads, was_uploading = time.monotonic() + MEMBER_S, 0, False
        while not self._is_installed(answer := self._follower.follow()):
            self._checkpoint = _checkpoint_of(answer)  # an operator may discard one meanwhile
            uploads += answer["uploading"] and not was_uploading
            if was_uploading := answer["uploading"]:
                deadline = time.monotonic() + MEMBER_S
            elif time.monotonic() < deadline and uploads < MEMBER_UPLOADS:
                self._follower.group.send(hint, timeout=WAIT_S)
            else:
                raise VsyncError(
                    f"the member {label} has not stored its copy of {self._name!r}. If its library is that of "
                    "0.7.0, call resume() there. Otherwise see its log and the limits of states, or choose another "
                    "source with --use"
                )
            time.sleep(LONGEST_PAUSE_S / 5)
        if _checkpoint_of(answer) == self._checkpoint:  # the member's copy would have been a new one
            raise RequestFailed("overtaken", f"{self._name!r} was resumed without the copy of {label} meanwhile")
        if owned and tuple(answer.get("access", ())) != access:  # a member cannot change those of a stored state
            self._repeat("set_access", **owned)


def _checkpoint_of(answer: Answer) -> bytes:
    checkpoint: bytes = answer.get("checkpoint", {}).get("id", b"")
    return checkpoint
