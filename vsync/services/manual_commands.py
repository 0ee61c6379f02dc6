"""``vsync view``: an operator's command under policy ``manual``, from the request to its reply.

The node announces the proposal in each commit token until it is in force, another word has come first, the time is
over or the session has ended. The rules are in ``vsync.quorum.manual_proposals``.
"""

from __future__ import annotations

import reprlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from vsync.errors import RequestFailed
from vsync.helpers.shapes import either, fits
from vsync.quorum.counted_node_list import node_list_of
from vsync.quorum.manual import names, word_of
from vsync.quorum.manual_proposals import objection
from vsync.services.host import NodeHost
from vsync.types.manual_membership import PROPOSAL, Proposal, Word
from vsync.types.node_list import NodeList
from vsync.types.views import View

WAIT_MS = 10_000
MAX_WAIT_MS = 3_600_000
NOT_MANUAL = 'setting the members manually requires [quorum] policy = "manual": see docs/manual-membership.md'


@dataclass(slots=True)
class _Command:
    session: int
    rid: int
    proposal: Proposal
    deadline: int


class WordCommands:
    """The part of the service ``nodes`` that shows and sets the word."""

    def __init__(self) -> None:
        self.command: _Command | None = None  #: while there is one, the core calls ``fire`` at its deadline

    def attach(self, host: NodeHost) -> None:
        """Begin."""
        self._host = host
        self._logged = host.node_list.word

    def asides(self) -> dict[int, bytes]:
        """Return the proposal for the commit token. A node that stood still must not bring up an old one."""
        command = self.command
        return {PROPOSAL: command.proposal.encode()} if command and self._host.now < command.deadline else {}

    def listing(self) -> dict[str, Any]:
        """Return the newest word that the members know. Raises ``RequestFailed`` if there is none."""
        view, node_list, word = self._present()
        return {
            "word": word.number,
            "named": names(node_list, word.nodes).split(),
            "away": names(node_list, set(word.nodes) - set(view.nodes)).split(),
            "not_named": names(node_list, set(node_list.nodes) - set(word.nodes)).split(),
            "primary": view.primary,
            "why": view.quorum.why,
        }

    def status(self) -> dict[str, Any]:
        """Return what the status has more under this policy."""
        view = self._host.view
        return {"manual": self.listing()} if view is not None and word_of(view.entries) else {}

    def set(self, session: int, rid: int, args: Mapping[str, Any], now: int) -> None:
        """Take a command. Raises ``RequestFailed``."""
        view, node_list, word = self._present()
        named, off = _ids(node_list, args.get("nodes")), _ids(node_list, args.get("off", ()))
        after, wait = args.get("after"), args.get("wait_ms", WAIT_MS)
        if not named or set(named) & set(off):
            raise RequestFailed("invalid", "name at least one node, and none that you also declare powered off")
        if not fits((after, wait), (either(None, int), range(1, MAX_WAIT_MS + 1))):
            raise RequestFailed(
                "invalid", "'after' must be a membership list number, and the timeout at most an hour"
            )
        if after not in (None, word.number):
            raise RequestFailed(
                "overtaken",
                f"the latest membership list on this node is {word.number}, not {after}: see vsync view",
            )
        if self.command is not None:
            raise RequestFailed(
                "busy", "another membership change is in progress: wait until it finishes, then repeat the command"
            )
        if named == word.nodes == view.nodes and view.primary and self._host.lease_basis is not None:
            self._host.reply(session, rid, self.listing())
            return
        proposal = Proposal(Word(word.number + 1, named), off)
        # Nodes that are missing may still come, and one that has just died may still be a member.
        # The entries of a primary view tell what the members had before it.
        decided = set(named) <= set(view.nodes) and not set(off) & set(view.nodes)
        if decided and not view.primary and (why := objection(view.entries, proposal)):
            raise RequestFailed("no_quorum", f"refused: {why}")
        self._propose(_Command(session, rid, proposal, now + wait * 1000))

    def _propose(self, command: _Command) -> None:
        self.command = command
        who, (word, off) = self._host.sessions[command.session], command.proposal
        what = {"word": word.number, "nodes": list(word.nodes), "off": list(off)}
        self._host.event("word_proposed", **what, uid=who.uid, pid=who.pid, program=who.name)
        if off:
            self._host.skip_ring_numbers()
        self._host.reform("an operator: view set")

    def view(self, view: View) -> None:
        """A regular view was installed: reply if that decides the command."""
        host, word, command = self._host, word_of(view.entries), self.command
        if view.primary and word is not None and word != self._logged:
            self._logged = word
            host.event("word_in_force", word=word.number, nodes=list(word.nodes), why=view.quorum.why)
        if not host.in_view():
            return  # an interrupted view, which is left at once
        if command is not None:
            wanted = command.proposal.word
            if word == wanted and view.primary:
                if view.nodes == word.nodes or host.me.node not in word.nodes:
                    self.command = None
                    host.reply(command.session, command.rid, self.listing())
            elif word is None or (word != wanted and word.number != wanted.number - 1):
                self._refuse(command, "overtaken", "a different membership list took effect first: see vsync view")
        self._announce_again(view)

    def _announce_again(self, view: View) -> None:
        """Form a new ring if this view was counted without the present proposal, or with one that has ended."""
        said, word = view.entries[self._host.me.node].announcements.get(PROPOSAL), word_of(view.entries)
        wanted, former = self.asides().get(PROPOSAL), Proposal.decode(said or b"")
        if said != wanted and (wanted or (former and word and former.word.number > word.number)):
            self._host.reform("an operator: view set")

    def close(self, session: int) -> None:
        """A session has ended, and its command with it."""
        if self.command is not None and self.command.session == session:
            self.command = None
            self._announce_again(self._present()[0])

    def fire(self, now: int) -> None:
        """End the command if its time is over."""
        command = self.command
        if command is not None and now >= command.deadline:
            view = self._present()[0]
            why = objection(view.entries, command.proposal) or "the ring is still being formed"
            self._refuse(
                command,
                "timeout",
                f"the membership list did not take effect in time: {why}; vsync view shows the current list",
            )
            self._announce_again(view)

    def _refuse(self, command: _Command, code: str, text: str) -> None:
        self.command = None
        self._host.refuse(command.session, command.rid, code, text)

    def _present(self) -> tuple[View, NodeList, Word]:
        view = self._host.view
        if view is None:
            raise RequestFailed("no_quorum", "this node has just started and has no view yet: try again")
        node_list = node_list_of(view.entries)
        if node_list is None or node_list.word is None:
            raise RequestFailed("invalid", NOT_MANUAL)
        return view, node_list, node_list.word


def _ids(node_list: NodeList, given: Any) -> tuple[int, ...]:
    """Return the ids of nodes that are given by name or id, ascending. A name goes first."""
    if not fits(given, [either(str, int)]):
        raise RequestFailed("invalid", "'nodes' and 'off' must be lists of names or ids")
    known = {key: node for node in node_list.nodes for key in (node, str(node))}
    known |= {peer.name: peer.node for peer in node_list.peers}
    for each in given:
        if each not in known:
            raise RequestFailed(
                "invalid", f"there is no node {reprlib.repr(each)}: run vsync nodes to list the nodes"
            )
    return tuple(sorted({known[each] for each in given}))
