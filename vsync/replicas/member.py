"""One member of a replicated state. It has no thread and reads no clock; times are seconds.

It asks its node to *follow* the state. While the last answer has shown an intact one, the member is *attached*: it
reads the log, and sends its calls. A view change, a lost connection or a new generation ends that. The member then
follows again, and repeats whatever has had no answer.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from vsync.client.events import Message, StateEvent, View
from vsync.client.membership import Membership
from vsync.errors import NotConnected, NotMember, OutdatedMember, RequestFailed, StateLost
from vsync.helpers.shapes import COUNT, either, unpacked
from vsync.replicas.applier import REPORT
from vsync.replicas.feed import Feed
from vsync.replicas.importing.source import Source
from vsync.replicas.link import CONTENDED, NOWHERE, Answer, Asker, Link, Machine, Place, describe
from vsync.replicas.origin import RESUME, Origin, Step
from vsync.replicas.own_calls import Call, Outbox
from vsync.replicas.upload import Contents, Upload
from vsync.types.views import RingId, is_member_data

SAVE_AGAIN_S = 10.0  #: after a checkpoint has failed, unless a write needs one

_HINT = either((lambda kind: kind == RESUME,), (lambda kind: kind == REPORT, (COUNT, COUNT, COUNT), COUNT, COUNT))
_LOST = (
    "confirmed writes to {!r} may be missing, because {}. Call resume() to continue from the best available copy"
)


class Member:
    """``group`` was joined with ``member_data``. ``new_name`` returns bytes that no other member has had.

    Give it each event with ``handle``, and call ``act`` after each event and each new call, and at ``due``.
    """

    def __init__(
        self, group: Membership, machine: Machine, new_name: Callable[[], bytes], *, version: int = 0,
        permissions: int | None = None, source: Source | None = None,
    ) -> None:  # fmt: skip
        self.link = link = Link(group, machine, new_name(), self._again)
        self.outbox = Outbox(link, version)
        self.applier = self.outbox.applier
        self.feed = Feed(link, self.applier, self._on_load)
        self.upload: Upload | None = None
        self.is_uploading = False  #: A checkpoint is due or in flight, and can reach the nodes.
        self.is_connected = True
        self.current = False  #: It is attached, and has read the log as far as that went then.
        self.generation = ""  #: of the program's copy
        self.resuming: set[object] = set()  #: one item for each call that accepts a loss. Any thread may change it
        self.closing = False  #: It creates no state that no call needs. Any thread may set it.
        self._new_name, self._permissions = new_name, permissions
        self._origin, self._asker = Origin(link, source), Asker(link)
        self._answer: Answer | None = None  # the last one to ``follow``, until it must follow again
        self._is_attached = self._is_asked_to_resume = self._has_failed_to_begin = False
        self._known: Place | None = None  # the generation that it has been attached to
        self._step = Step()

    # -- what any thread may ask

    @property
    def common_version(self) -> int:
        """The lowest version among the members in the last view."""
        return min([self.applier.own_version, *(peer.version for peer in self.link.peers.values())])

    @property
    def progress(self) -> int:
        """A number that changes while the member applies writes, or its node carries out requests."""
        return self.applier.writes + (self.link.progress if self._is_attached or self.upload else 0)

    @property
    def state(self) -> str:
        """A word for operators."""
        view = self.link.view
        if self.current:
            return "current"
        if not self.is_connected:
            return "disconnected"
        if view is not None and not view.primary:
            return "no quorum"
        if self._is_attached:
            return "loading"
        return "lost" if self._step.lost else "waiting" if self._step.waits or self.generation else "joining"

    def waits_for(self) -> str:
        """Return why calls are not answered, for people."""
        if not self.is_connected:
            return "it has lost the connection to its node"
        if why := self.link.obstacle or self._step.waits or self._step.lost:
            return why
        if awaited := describe(self.applier.awaited()):
            return f"a write raised an exception, and the replica is waiting for the outcome at {awaited}"
        if self.upload is not None and not self._is_attached:
            return "it is still storing the state"
        return "it is still loading the state" if not self.feed.is_drained else "its node is busy or partitioned"

    # -- events

    def detach(self) -> None:
        """The connection is lost."""
        self.is_connected = False
        self._again()
        self.link.on_view(None)

    def attach(self, group: Membership) -> None:
        """Continue with the membership of a new connection."""
        self.link.group, self.is_connected = group, True

    def handle(self, event: View | Message | StateEvent, now: float) -> None:
        """Take the next event. Raises what ends the member, such as ``Diverged`` or what ``load`` raises."""
        self.link.now = now
        try:
            if isinstance(event, StateEvent):
                self._on_state_event(event)
            elif isinstance(event, View):
                self.link.on_view(event)
            elif is_member_data(event.sender.data):
                self._on_hint(event)
        except OutdatedMember as error:  # to a writer, this exception means that nothing was written
            self.outbox.fail_sent(partial(NotConnected, f"the write may have been applied, but {error}"))
            raise

    def _on_state_event(self, event: StateEvent) -> None:
        if event.kind == "entry":
            self.feed.on_entry(event.data["entry"], event.data["last"])
        elif event.kind == "answer":
            event.data()
        elif event.kind == "obstacle":
            self.link.obstacle = event.data["text"]
        elif event.kind == "reset":
            self._again()

    def _on_hint(self, message: Message) -> None:
        try:
            kind, *fields = unpacked(message.data, _HINT)
        except (ValueError, TypeError):
            return
        if kind == RESUME:
            self._is_asked_to_resume = not self._is_attached
        elif fields[0] == self._known:
            self.applier.on_report(message.sender, *fields[1:])

    def _again(self) -> None:
        self.link.turn += 1
        self._answer, self._is_attached, self.current = None, False, False
        self.feed.stop()
        self.outbox.on_again()

    # -- following

    def act(self, now: float) -> None:
        """Send what is to be sent, and answer the calls that can be answered."""
        link, feed, outbox = self.link, self.feed, self.outbox
        link.now, link.due = now, None
        if self._is_attached:
            feed.act()
            self.current = not feed.is_loading and (self.current or (feed.is_drained and feed.is_live))
            if self.upload is None and outbox.is_save_due and feed.is_drained and feed.history is not None:
                self.upload = Upload(link, self.applier, self._new_name(), feed.history, self._save)
        if self.upload is not None and self._answer is not None:
            self._continue_upload(self.upload)
        if self._is_attached and feed.is_drained:
            if feed.has_caught_up:
                outbox.act()
            self.applier.act(self._known) if feed.is_live else self._follow()
        elif link.view is not None and not self._is_attached and (self._answer is None or self.upload is None):
            self._follow()
        is_due = self._is_attached and outbox.may_save_soon
        self.is_uploading = is_due or (self.upload is not None and self._answer is not None)

    def _follow(self) -> None:
        if not self._asker.is_free():
            return
        feed = self.feed
        args: dict[str, object] = {"writer": self.link.writer, "permissions": self._permissions}
        if feed.history is not None:
            args |= {"generation": feed.history[0], "reloads": feed.history[1], "index": feed.index}
        # An answer can fail only the calls that began before the question, because the state may be resumed now.
        calls = [] if self._is_attached else self.outbox.calls()
        args |= {"avoid": feed.avoid, **self._origin.hints()}
        self._asker.ask("follow", args, partial(self._on_followed, calls), partial(self._on_refused, calls))

    def _on_refused(self, calls: list[Call], error: RequestFailed) -> None:
        self.link.obstacle = error.message
        self.outbox.fail(calls, partial(RequestFailed, error.code, error.message))

    def _on_followed(self, calls: list[Call], answer: Answer) -> None:
        generation, known, history = tuple(answer.get("generation", NOWHERE)), self._known, self.feed.history
        if known not in (None, generation) and _is_deleted(known, answer):
            raise NotMember(
                f"the state {self.link.group.name!r} has been deleted; open it again to create a new one"
            )
        has_more = history is not None and history[0] == generation and self.feed.index > answer["index"]
        is_ahead = has_more or (history is not None and not answer["exists"])
        is_intact = answer["exists"] and not answer["lost"] and not is_ahead
        if (upload := self.upload) is not None:
            first = upload.first
            may_continue = is_intact or (first and (first["resumed"] or first["imported"] or not answer["lost"]))
            if not may_continue or upload.history != _history_of(answer):
                self.upload = None
                self.outbox.saved(RequestFailed("overtaken"))
        if is_intact:
            self._attach(answer, generation)
            return
        self._again()
        self._answer = answer
        self._asker.pause()
        if self.upload is None:
            self._begin(answer, calls, is_ahead)

    def _attach(self, answer: Answer, generation: Place) -> None:
        self.applier.require(answer["version"])
        if self._known not in (None, generation):
            text = f"{self.link.group.name!r} was resumed after a loss during this write"
            self.outbox.fail_sent(partial(StateLost, text))
        self._answer, self._known, self._step, self._is_attached = answer, generation, Step(), True
        self._is_asked_to_resume = self._has_failed_to_begin = False
        self._origin.found()
        self.feed.start(answer)

    def _on_load(self, plan: Answer, base: int) -> None:
        seq, rep, position = plan["generation"]
        self.generation = f"{RingId(seq, rep)}:{position}"
        self.outbox.on_load(plan, base)

    # -- how a state begins

    def _begin(self, answer: Answer, calls: list[Call], is_ahead: bool) -> None:
        if not calls and (self.closing or self._has_failed_to_begin):
            return
        name, resumes = self.link.group.name, bool(self.resuming or self._is_asked_to_resume)
        step = self._origin.decide(answer, self._known, is_ahead and not self.applier.is_paused, resumes)
        self._step, file = step._replace(file=None), step.file
        if step.lost:
            error = partial(StateLost, _LOST.format(name, step.lost))
            self.outbox.fail_sent(error)
            self.outbox.fail(calls, error)
        elif file is not None or step.own:
            contents: Callable[[], Contents] = self._save
            version = self.applier.version
            if file is not None:
                self.link.notices.append((logging.INFO, f"importing {name!r} from {file.path!r}"))
                contents, version = partial(Contents, file.state, file.queued), file.version
            first = {"version": version, "since": answer["since"], "resumed": resumes, "imported": file is not None}
            self.upload = Upload(
                self.link, self.applier, self._new_name(), _history_of(answer), contents, first, self._permissions
            )
        elif not step.waits:
            self._asker.ask("resume", {}, lambda _: self._again())

    # -- checkpoints

    def _save(self) -> Contents:
        return Contents(self.link.machine.save())

    def _continue_upload(self, upload: Upload) -> None:
        if upload.first is not None or self.feed.history == upload.history:  # a failed ``load`` leaves no copy
            upload.act()
        if not upload.is_over:
            return
        self.upload, name, error = None, self.link.group.name, upload.error
        if error is None or (isinstance(error, RequestFailed) and error.code in CONTENDED):
            self.outbox.saved(error)
        elif upload.first is None:
            if not isinstance(error, RequestFailed):
                error = RequestFailed("quota", f"save raised {type(error).__name__}: {error}")
            text = f"no checkpoint of {name!r} can be stored: {error.message}"
            self.link.notices.append((logging.ERROR, text))
            self.outbox.save_at = self.link.now + SAVE_AGAIN_S
            self.outbox.saved(RequestFailed(error.code, f"the log is full, and {text}"))
        elif isinstance(error, RequestFailed):
            self._has_failed_to_begin, self._is_asked_to_resume = True, False
            refusal = partial(RequestFailed, error.code, f"{name!r} cannot be stored: {error.message}")
            self.outbox.fail(self.outbox.calls(), refusal)
        else:
            raise error


def _history_of(answer: Answer) -> tuple[Place, int]:
    return tuple(answer.get("generation", NOWHERE)), answer.get("reloads", 0)


def _is_deleted(known: Place, answer: Answer) -> bool:
    """The generation that a member has followed is gone. Unless a loss explains that, it was deleted."""
    return not answer["is_resumed"] if answer["exists"] else known[0] >= answer["whole_since"]
