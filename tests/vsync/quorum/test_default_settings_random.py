"""Random upgrades, edits, commands and faults in clusters whose files omit the keep time or ``locks.answer``.

Programs hold and await a kept lock meanwhile, and the simulator's rule GRANT-Q2 checks that it has one holder.
"""

from dataclasses import replace
from random import Random

import pytest

from tests.dlm.keeping import KEEP_S, LEASE_S, TIMING, KeepStage
from tests.effort import FRESH_SEED, effort
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.ring.simulator.host import SESSION
from vsync.quorum.counted_node_list import node_list_of
from vsync.testing.observations import Viewed
from vsync.types.settings import ANSWER, KEEP, Settings
from vsync.types.views import Member

DEFAULTS = {KEEP: round(1000 * KEEP_S), ANSWER: "stable"}
FORMER = {KEEP: 0, ANSWER: "delivery"}
IN_FILES = {KEEP: (0, 1000, DEFAULTS[KEEP]), ANSWER: ("delivery", "stable")}
IN_COMMANDS = {KEEP: (0, 1500, 3000, DEFAULTS[KEEP]), ANSWER: ("delivery", "stable")}


class Judge:
    """Checks each view against its own record of the files."""

    def __init__(self, cluster):
        self.files = {}  #: by member: whether its file names all values, and what it sets
        self.commanded = set()  #: the keys whose values must outlast the defaults
        self._views = {}
        self._last_view = cluster[1].view
        self._last = cluster.checkers.quorum.node_list
        self._ever_in_files = set(FORMER.items()) | set(DEFAULTS.items())
        cluster.trace.subscribe(Viewed, self._viewed)
        cluster.checkers.quorum.on_primary.append(self._in_force)

    def starts(self, member, is_former, named):
        self.files[member] = is_former, named
        self._ever_in_files |= named.items()

    def _viewed(self, event):
        view = event.view
        if view.transitional or (node_list := node_list_of(view.entries)) is None:
            return
        first = self._views.setdefault(view.id, view)
        assert node_list_of(first.entries) == node_list, "members count by different lists"

    def _in_force(self, view):
        before, self._last = self._last, node_list_of(view.entries)
        earlier, self._last_view = self._last_view, view
        is_command = self._last.version != before.version
        for key, (value, _) in self._last.settings.differences(before.settings).items():
            # A view that was interrupted passes its settings on.
            since = [each for ring, each in self._views.items() if earlier.id < ring <= view.id]
            causes = [each for each in since if self._all_mean(each, key, value)]
            if not is_command:
                assert causes, f"{key} has become {value} against a file"
                is_edit = any(not any(self._rely_on_default(each, key)) for each in causes)
                assert is_edit or key not in self.commanded, f"a default has replaced the command for {key}"
            # A command that returns to the stored value of the files leaves no trace in a mixed cluster.
            is_evident = (key, value) not in self._ever_in_files or all(self._rely_on_default(earlier, key))
            self.commanded.discard(key)
            if is_command and is_evident and not causes:
                self.commanded.add(key)

    def _all_mean(self, view, key, value):
        files = [self.files[member] for member in view.members]
        meant = [((FORMER if is_former else DEFAULTS) | named)[key] for is_former, named in files]
        return meant == [value] * len(self._last.nodes)

    def _rely_on_default(self, view, key):
        return [not is_former and key not in named for is_former, named in map(self.files.get, view.members)]


class History(KeepStage):
    def __init__(self, seed):
        self.rng = rng = Random(f"default settings/{seed}")
        super().__init__(nodes=rng.choice([3, 3, 4]), keep_s=0)
        self.programs.longest_keep = 1000 * max(IN_COMMANDS[KEEP])
        self.has_faults = rng.random() < 0.7
        self.judge, self.nodes = Judge(self.cluster), list(self.cluster.nodes)
        self.judge.files = {node.me: (False, FORMER) for node in self.cluster}
        self.usual_file = self.draw(IN_FILES, 0.25)
        self.names = iter(range(1000))
        is_former = rng.random() < 0.6
        for node in self.nodes:
            self.restart(node, is_former, self.usual_file)
        self.together()

    def draw(self, choices, chance):
        return {key: self.rng.choice(values) for key, values in choices.items() if self.rng.random() < chance}

    def restart(self, node, is_former, named):
        host = self.cluster[node]
        if self.has_faults and self.rng.random() < 0.4:
            host.crash()
        elif host.up:
            host.leave()
            self.until(lambda: not host.up, 30)
        settings = Settings(TIMING).changed((FORMER if is_former else DEFAULTS) | named)
        unset = None if is_former else frozenset(DEFAULTS.keys() - named.keys())
        host.config, host.former = replace(host.config._with_settings(settings), unset=unset), is_former
        self.judge.starts(Member(node, host.incarnation + 1), is_former, named)
        host.start()
        self.pause()

    def pause(self):
        if self.has_faults:
            self.cluster.advance(self.rng.choice([0.005, 0.02, 0.1, 1]) * self.rng.random())
        else:
            self.together()

    def together(self):
        def is_one_view():
            views = [node.view if node.state == "operational" else None for node in self.cluster]
            return all(view and view.primary and len(view.nodes) == len(self.nodes) for view in views)

        self.cluster.advance(LEASE_S / 4)
        self.until(is_one_view, 30)
        self.cluster.advance(LEASE_S / 4)

    def contend(self, nodes):
        """Start a holder and its rival. With faults, the holder may then rely on its keep time alone."""
        name, is_remote = f"r{next(self.names)}", self.has_faults and self.rng.random() < 0.5
        holder, rival = self.program(nodes[0], is_remote), self.program(nodes[-1])
        keep = True if is_remote and self.cluster[nodes[0]].core.config.timing.keep else None
        call = self.begin(holder, lambda: holder.client.acquire(name, keep=keep))
        self.cluster.advance(LEASE_S)
        self.begin(rival, lambda: rival.client.acquire(name))
        if is_remote and call.ended() and holder.channel is not None:
            holder.cut_off()
        return call

    def step(self):
        rng = self.rng
        node, *others = rng.sample(self.nodes, len(self.nodes))
        running = [each for each in others if self.cluster[each].up]
        call = self.contend(running) if running and rng.random() < 0.5 else None
        was_held = call is not None and call.ended() and not self.has_faults
        kind = rng.choice(
            ["upgrade"] * 5 + ["back", "edit", "command", "command"] + ["fault"] * 3 * self.has_faults
        )
        if kind == "command":
            values = self.draw(IN_COMMANDS, 0.6) or {KEEP: 0}
            self.cluster.disturbed()
            self.cluster[node].request(SESSION, 0, "nodes", "configure", {"settings": values})
        elif kind == "fault":
            split = rng.randrange(len(others))
            self.cluster.heal()
            if rng.random() < 0.5:
                self.cluster.partition({node, *others[:split]}, others[split:])
        else:
            if kind == "edit":
                self.usual_file = self.draw(IN_FILES, 0.4)
            if kind == "upgrade" and not was_held:
                node = next((each for each in self.nodes if self.cluster[each].former), node)
            self.restart(node, kind == "back", self.usual_file if rng.random() < 0.8 else self.draw(IN_FILES, 0.4))
        if self.has_faults and rng.random() < 0.3:
            self.cluster[rng.choice(self.nodes)].crash_soon()
        self.pause()
        if was_held:
            assert would_be_valid(call.result), f"a lock of a running node was lost in the step {kind}"
        for host in self.cluster:
            if not host.up and rng.random() < 0.7:
                self.restart(host.id, *self.judge.files[host.me])

    def finish(self):
        """All nodes have this release and omit both keys. Only the values of commands differ from the defaults."""
        self.cluster.heal()
        for node in self.nodes:
            self.cluster[node].spare()
        for node in self.nodes:
            self.restart(node, False, {})
        self.together()
        self.cluster.advance(KEEP_S)  # the rivals of the last holders get their locks
        node_list = self.cluster.checkers.quorum.node_list
        if node_list.version == 1:
            assert node_list.settings.by_key().items() >= DEFAULTS.items()
        self.cluster.disturbed()
        self.cluster[1].reform()
        self.together()
        assert {node.core.node_list for node in self.cluster} == {node_list}
        assert {node.core.config._settings for node in self.cluster} == {node_list.settings}


def run(seed):
    history = History(seed)
    for _ in range(10):
        history.step()
    history.finish()
    return history


@pytest.mark.long
@pytest.mark.parametrize("number", range(effort(8, 300)))
def test_members_agree_and_set_values_stay(number):
    run(1000 * FRESH_SEED + number)
