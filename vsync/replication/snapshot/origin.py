"""What a member does about its snapshot file: whether the file may continue, and who is told."""

from __future__ import annotations

import logging

from vsync.client.events import Claim
from vsync.client.membership import Membership
from vsync.errors import RequestFailed
from vsync.replication.copy import Copy
from vsync.replication.link import Link
from vsync.replication.snapshot.file import Condition, Contents

#: The verdicts on a file that does not continue: a word for ``vsync groups``, and its reason for the log.
_REASONS = {
    "missing": "it does not exist",
    "corrupt": "it is corrupt or truncated",
    "used": "the program that last used it has not saved its copy, for example because a signal killed it",
    "foreign": "it is from another cluster",
    "unproven": "the nodes cannot confirm that it has the latest write",
    "outdated": "the state has changed since it was saved",
}
_FIRST_VERDICTS = {Condition.MISSING: "missing", Condition.CORRUPT: "corrupt", Condition.USED: "used"}


class Origin:
    """Without ``start_from``, the member has no file, and nothing here has an effect."""

    def __init__(self, link: Link, copy: Copy) -> None:
        self.file = 0  #: its id
        self.verdict = ""  #: "unchecked", "continued", "resumed", or a key of ``_REASONS``
        self.cluster = ""  #: in which the copy has last followed an epoch
        #: The member has become current, and must not write until the driver has marked the file as used.
        self.must_mark = False
        self.is_rejected = False  #: the file has writes that the state lacks
        self._link, self._copy = link, copy
        self._path = self._generation = self._nodes_cluster = self._logged = ""
        self._existed = self._has_been_current = self._has_given_up = False
        self._announced: tuple[Membership, bool] | None = None

    def start_from(self, path: str, file: int, contents: Contents, has_siblings: bool) -> None:
        """Take a file. ``has_siblings``: other files in its directory show that the state has existed."""
        self._has_given_up, self._announced = False, None
        self._path, self.file, self.cluster = path, file, contents.cluster
        self._existed = has_siblings or contents.condition is not Condition.MISSING
        self.verdict = _FIRST_VERDICTS.get(contents.condition, "unchecked")
        if contents.position is not None:
            self._copy.restore(contents.position, contents.state)
            self._generation = contents.position.generation
        if contents.condition is Condition.CORRUPT:
            self._log(logging.ERROR, f"cannot be used: {_REASONS['corrupt']}")

    @property
    def is_pending(self) -> bool:
        """True while the member has only what was in an existing file, which may be no state at all."""
        return self._existed and (self._copy.is_only_in_file or not self._copy.generation)

    def accepts_proof(self, answer: Claim) -> bool:
        """False if the copy is from a file that must not continue by itself, whatever its position is."""
        if not self.is_pending:
            return True
        is_own_cluster = bool(answer.cluster) and answer.cluster == self.cluster
        # A write in a later ring than the epoch's is the nodes' way of saying that they may have missed an epoch.
        record_is_complete = answer.last_write is not None and answer.last_write[:2] <= answer.epoch[:2]
        # Nodes that have forgotten this file's epoch were restored from a backup. Another file may be newer still.
        nodes_know_epoch = self._copy.seen[:2] <= answer.epoch[:2]
        return self.verdict != "used" and is_own_cluster and record_is_complete and nodes_know_epoch

    # -- events

    def on_claim(self, claim: Claim) -> None:
        """Each claim names the cluster. Positions in another cluster cannot be compared with those of this one."""
        self._nodes_cluster = claim.cluster
        is_foreign = claim.cluster and self.cluster and claim.cluster != self.cluster
        if is_foreign and self._copy.is_only_in_file and self.verdict != "foreign":
            self.verdict = "foreign"
            self._copy.forget_history()
            self._log(logging.WARNING, f"is from the cluster {self.cluster!r}, not from {claim.cluster!r}")

    def on_replaced(self) -> None:
        """A transfer has brought a state that lacks writes of this copy."""
        self.is_rejected |= not self._has_been_current

    def on_epoch(self, is_current: bool) -> None:
        """The copy follows an epoch."""
        self.cluster = self._nodes_cluster
        if is_current and self.file:
            self._has_given_up = False
            if not self._has_been_current:
                self._has_been_current = self.must_mark = True
                self._log_start()

    def on_no_proof(self, is_lost: bool) -> None:
        """No member has the state, and this copy has no proof. ``is_lost``: calls raise ``StateLost``."""
        self._has_given_up = True
        self.announce()
        if self.verdict == "unchecked":
            self.verdict = "unproven"
        if not self._has_been_current:
            level = logging.WARNING if is_lost else logging.INFO
            sequel = "No member has the newest copy" if is_lost else "Waiting for a member with the newest copy"
            self._log(level, f"does not continue: {_REASONS[self.verdict]}. {sequel}")

    def announce(self) -> None:
        """Tell the node about the file, and whether the members should wait for it after this one has closed."""
        is_refused = self.is_pending and self.verdict in ("used", "foreign")
        is_newest = bool(self._copy.generation) and not is_refused and not self._has_given_up
        if self._link.connected and self._announced != (self._link.group, is_newest):
            self._announced = self._link.group, is_newest
            self._link.group.saves(self.file, is_newest, self._on_reply)

    def _on_reply(self, _: object, error: Exception | None) -> None:
        if isinstance(error, RequestFailed) and error.code == "too_many":
            text = f"will not continue without resume() after all members have closed: {error.message}"
            self._log(logging.WARNING, text)

    def _log_start(self) -> None:
        copy = self._copy
        self.is_rejected |= self.verdict == "foreign" and not copy.came_from_file
        if copy.came_from_file and copy.generation == self._generation:
            self.verdict = "continued"
            self._log(logging.INFO, f"continues in generation {copy.generation}")
        elif copy.came_from_file:
            self.verdict = "resumed"
            self._log(logging.WARNING, f"is resumed in the new generation {copy.generation}, and may lack writes")
        else:
            if self.verdict in ("unchecked", "unproven"):
                self.verdict = "outdated"
            text = f"is not used: {_REASONS[self.verdict]}. The replica has joined generation {copy.generation}"
            if self.is_rejected or self.verdict == "corrupt":
                self._log(logging.WARNING, f"{text}, and keeps the file as {self._path + '.rejected'!r}")
            else:
                self._log(logging.INFO, text)

    def _log(self, level: int, text: str) -> None:
        if text != self._logged:
            self._logged = text
            self._link.notices.append((level, f"the snapshot {self._path!r} of {self._link.group.name!r} {text}"))
