"""Single decisions of a host. ``tests.lab.ring.autopilot`` checks their interleavings."""

import secrets
from dataclasses import replace

import pytest

from vsync.cluster.keystore.autopilot import Autopilot, Identity
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.management.autopilot.greetings import Former, Newcomer, Running, Verdict, terms_of
from vsync.cluster.management.autopilot.rules import entry_number
from vsync.cluster.management.autopilot.seeker import Enter, Found, Own, Pledge, Run, Seeker, Store, Wait
from vsync.transport.cluster_key import ClusterKey, Keys
from vsync.types.settings import Settings

SECRET = ClusterKey.generate()
MEMBER, ELSEWHERE = "10.0.1.1:7410", ("10.0.1.2:7410",)


def new_store():
    return KeyStore(1, secrets.token_bytes(8), Keys(ClusterKey.generate()), "")


class Host:
    """Hosts with lower numbers have lower ids."""

    def __init__(self, number, expect=3, name="host"):
        self.address = f"10.0.0.{number}:7410"
        self.own = Own("c", "terms", name, (self.address,), Autopilot(SECRET, expect))
        self.seeker = Seeker(Pledge(), None, lambda: bytes([number]) + secrets.token_bytes(8), new_store)

    @property
    def greeting(self):
        return self.seeker.greeting(self.own)

    @property
    def founding(self):
        return self.seeker.pledge.founding

    def step(self, *hosts, answers=()):
        """Decide with these seeds, and carry out the step."""
        seeds = {host.address: host.greeting for host in hosts} | dict(answers)
        step = self.seeker.decide(self.own, seeds, {})
        if isinstance(step, Store):
            self.seeker.pledge = step.pledge
        elif isinstance(step, Found):
            self.seeker.stored = step.node
        return step

    def hears(self, verdict, **other):
        """Return the first step that is not a write of the pledge, after the answer of a member."""
        cluster = self.seeker.stored.store.cluster if self.seeker.stored else b"cluster"
        answer = replace(Running("terms", cluster, Identity(9, 0), verdict), **other)
        if verdict is Verdict.MAY_ENTER and (stored := self.seeker.stored):  # a node believes only a newer list
            answer = replace(answer, node_list=replace(stored.node_list, version=stored.node_list.version + 1))
        while isinstance(step := self.step(answers={MEMBER: answer}), Store):
            pass
        return step


def rounds(hosts, count=4):
    return [type(host.step(*hosts)) for _ in range(count) for host in hosts]


def committed(count=3):
    """Return three hosts, of which the first ``count`` are committed."""
    hosts = [Host(number) for number in (1, 2, 3)]
    for host in hosts[1:]:
        host.step(*hosts)
    for host in hosts[:count]:
        assert isinstance(host.step(*hosts), Store)
    return hosts


def node(addresses=None):
    hosts = committed()
    assert isinstance(hosts[0].step(*hosts), Found)
    hosts[0].own = hosts[0].own._replace(addresses=addresses or hosts[0].own.addresses)
    return hosts[0]


# ---------------------------------------------------------------- founding


def test_the_proposer_becomes_a_node_when_all_have_committed_and_the_others_when_they_meet_it():
    first, second, third = hosts = committed(2)
    assert isinstance(first.step(*hosts), Wait)
    third.step(*hosts)
    assert isinstance(second.step(*hosts), Wait)
    stored = first.step(*hosts).node
    assert [(peer.name, peer.votes) for peer in stored.node_list.peers] == [
        ("host", 1),
        ("host-2", 1),
        ("host-3", 1),
    ]
    assert (stored.node, stored.node_list.settings, stored.store.autopilot) == (
        1,
        Settings(),
        first.own.autopilot,
    )
    assert first.greeting == Former()
    assert isinstance(third.step(*hosts), Wait)
    assert third.hears(Verdict.NO_QUORUM, cluster=stored.store.cluster) == Found(stored._replace(node=3))


def test_the_cluster_expects_the_largest_number_of_any_founder():
    hosts = [Host(1, expect=1), Host(2, expect=2)]
    rounds(hosts, 2)
    assert hosts[0].founding.first.store.autopilot.expect == 2


def with_no_vote(count, number):
    hosts = [Host(each) for each in range(1, count + 1)]
    hosts[number - 1].own = hosts[number - 1].own._replace(no_vote=True)
    return hosts


@pytest.mark.parametrize("number", [1, 4], ids=["the proposer", "another host"])
def test_a_founder_with_no_vote_has_none_from_the_beginning(number):
    hosts = with_no_vote(4, number)
    assert Found in rounds(hosts, 3)
    assert hosts[0].seeker.stored.node_list.votes == {node: int(node != number) for node in range(1, 5)}
    assert hosts[0].seeker.stored.store.due == ()


def test_no_cluster_is_founded_if_fewer_than_three_founders_may_vote():
    hosts = with_no_vote(3, 3)
    assert set(rounds(hosts)) == {Wait}
    assert "3 must vote" in hosts[0].step(*hosts).why


@pytest.mark.parametrize("number", [1, 4], ids=["the proposer", "another host"])
def test_a_proposal_is_withdrawn_if_a_founder_has_got_no_vote_since(number):
    hosts = [Host(each) for each in range(1, 5)]
    rounds(hosts, 2)
    assert all(host.founding for host in hosts)
    hosts[number - 1].own = hosts[number - 1].own._replace(no_vote=True)
    assert Found in rounds(hosts, 5)
    assert hosts[0].seeker.stored.node_list.votes[number] == 0


def test_a_host_with_no_vote_asks_with_a_verb_of_its_own():
    (host,) = with_no_vote(1, 1)
    assert host.hears(Verdict.MAY_ENTER).verb == "enter_without_vote"


@pytest.mark.parametrize("answer", ["no response", Former()])
def test_one_seed_that_is_no_newcomer_prevents_a_founding(answer):
    host = Host(1, expect=1)
    assert isinstance(host.step(host, answers={MEMBER: answer}), Wait)
    assert host.greeting.sees == ()
    assert isinstance(host.step(host), Store)


OBSTACLES = {
    "too few": lambda hosts: hosts.pop(),
    "other terms": lambda hosts: setattr(hosts[2], "own", hosts[2].own._replace(terms="other")),
    "no expectation": lambda hosts: hosts.__setitem__(2, Host(3, expect=0)),
    "a former member": lambda hosts: setattr(hosts[0].seeker, "pledge", Pledge(former=True)),
    "one id twice": lambda hosts: setattr(hosts[2].seeker, "pledge", Pledge(hosts[1].seeker.host)),
    "one address twice": lambda hosts: setattr(hosts[2], "own", hosts[1].own),
    "a wrong address": lambda hosts: setattr(hosts[2], "own", hosts[2].own._replace(addresses=ELSEWHERE)),
    "another number of links": lambda hosts: setattr(
        hosts[2], "own", hosts[2].own._replace(addresses=(hosts[2].address, *ELSEWHERE))
    ),
}


@pytest.mark.parametrize("case", OBSTACLES)
def test_nobody_commits(case):
    hosts = [Host(number) for number in (1, 2, 3)]
    OBSTACLES[case](hosts)
    assert set(rounds(hosts)) == {Wait}


def test_no_seeds_found_no_cluster():
    assert isinstance(Host(1, expect=1).step(), Wait)


def test_a_host_that_answers_at_two_addresses_counts_once():
    first, second = Host(1), Host(2)
    assert isinstance(first.step(first, second, answers={MEMBER: second.greeting}), Wait)
    assert first.greeting.sees == ()


def test_a_silent_address_is_no_obstacle_only_if_a_founder_has_it_too():
    first, second = hosts = [Host(1, expect=2), Host(2, expect=2)]
    silent = {"[fd00::1]:7410": "no response", "[fd00::2]:7410": "no response"}
    first.own = first.own._replace(aliases=("[fd00::1]:7410",))
    assert "no response" in first.step(*hosts, answers=silent).why
    second.own = second.own._replace(aliases=("[fd00::2]:7410",))
    second.step(*hosts, answers=silent)
    assert isinstance(first.step(*hosts, answers=silent), Store)


@pytest.mark.parametrize(("wishes", "voters"), [((3, 3), 3), ((3, 5), 5), ((3, 0), 0), ((0, 3), 0)])
def test_founders_that_disagree_get_the_most_voters(wishes, voters):
    hosts = [Host(1, expect=2), Host(2, expect=2)]
    for host, wish in zip(hosts, wishes, strict=True):
        host.own = host.own._replace(autopilot=replace(host.own.autopilot, voters=wish))
    rounds(hosts, 2)
    assert hosts[0].founding.first.store.autopilot.voters == voters


def test_a_host_that_the_seeds_do_not_name_takes_no_part():
    outsider, hosts = Host(0), committed()
    assert isinstance(outsider.step(*hosts), Wait)
    assert isinstance(hosts[0].step(*hosts), Found)


def test_too_many_hosts_are_not_proposed():
    hosts = [Host(number, name="n" * 60) for number in range(1, 101)]
    for host in hosts[1:]:
        host.step(*hosts)
    assert isinstance(hosts[0].step(*hosts), Wait)
    assert len(hosts[0].greeting.sees) == len(hosts)


def test_only_the_proposer_withdraws_by_itself_and_its_next_proposal_is_a_new_one():
    first, second, _ = hosts = committed(2)
    proposal, silence = first.founding, {first.address: "no response", second.address: "no response"}
    assert isinstance(second.step(*hosts, answers=silence), Wait)
    assert first.step(*hosts, answers=silence) == Store(Pledge(proposal.hosts[0]))
    assert second.step(*hosts) == Store(Pledge(proposal.hosts[1]))
    rounds(hosts, 1)
    assert first.founding.cluster != proposal.cluster


def test_the_proposer_withdraws_if_a_founder_has_a_new_address():
    first, _, third = hosts = committed()
    (third.address,), third.own = ELSEWHERE, third.own._replace(addresses=ELSEWHERE)
    first.step(*hosts)
    assert first.founding is None


def test_a_committed_host_asks_the_other_founders_and_withdraws_for_another_cluster():
    first, second, third = committed()
    second.step(second)
    assert second.seeker.also_ask() == [first.address, third.address]
    assert isinstance(second.hears(Verdict.MAY_ENTER), Enter)
    assert second.founding is None


# ---------------------------------------------------------------- joining


def test_a_host_stops_being_a_newcomer_before_it_asks_to_enter():
    host = Host(1)
    assert isinstance(host.hears(Verdict.NO_QUORUM), Wait)
    assert isinstance(host.hears(Verdict.MAY_ENTER, terms="other"), Wait)
    assert isinstance(host.greeting, Newcomer)
    step = host.hears(Verdict.MAY_ENTER)
    assert (step.members, step.request["was"], step.request["cluster"]) == ((MEMBER,), (0, 0), b"cluster")
    assert host.seeker.pledge == Pledge(step.request["host"], former=True)
    assert host.greeting == Former()


@pytest.mark.parametrize("verdict", [Verdict.MAY_ENTER, Verdict.NO_QUORUM])
def test_a_host_is_not_advised_to_take_the_name_of_another_cluster(verdict):
    host = Host(1)
    host.own = host.own._replace(terms=terms_of("staging", "zmq", 0))
    assert "; remove that host from the seeds" in host.hears(verdict, terms=terms_of("vsync", "zmq", 0)).why
    assert "the same transport" in host.hears(verdict, terms=terms_of("staging", "udp", 0)).why


def test_a_host_does_not_choose_between_two_clusters():
    answers = {name: Running("terms", name.encode(), Identity(1, 0), Verdict.MAY_ENTER) for name in "ab"}
    assert isinstance(Host(1).step(answers=answers), Wait)


def test_the_id_of_an_entry_is_used_once():
    host = node()
    used = host.hears(Verdict.MAY_ENTER).request["host"]
    assert host.hears(Verdict.MAY_ENTER).request["host"] == used
    host.seeker.stored = host.seeker.stored._replace(invitation=entry_number(used))
    assert host.hears(Verdict.MAY_ENTER).request["host"] != used


@pytest.mark.parametrize(
    ("verdict", "at_its_address", "renumbered"),
    [
        (Verdict.NO_QUORUM, Run, Wait),
        (Verdict.LISTED, Run, Enter),
        (Verdict.MAY_ENTER, Enter, Enter),
        (Verdict.REMOVED, Run, Wait),
    ],
)
def test_what_a_node_does_with_a_verdict(verdict, at_its_address, renumbered):
    steps = [node().hears(verdict), node(ELSEWHERE).hears(verdict)]
    assert [type(step) for step in steps] == [at_its_address, renumbered]
    assert all(step.request["was"] == (1, 0) for step in steps if isinstance(step, Enter))


def test_a_node_ignores_another_cluster():
    assert isinstance(node().hears(Verdict.MAY_ENTER, cluster=b"other"), Run)


def test_a_clone_of_a_running_node_enters_as_a_new_one():
    assert node(ELSEWHERE).hears(Verdict.LISTED, who=Identity(1, 0)).request["was"] == (0, 0)


def test_only_an_ordinary_restart_ends_its_round_early():
    listed = Running("terms", b"", Identity(2, 0), Verdict.LISTED)
    assert [host.seeker.is_enough(host.own, listed) for host in (node(), node(ELSEWHERE), Host(1))] == [1, 0, 0]
    host = node()
    assert not host.seeker.is_enough(host.own, replace(listed, verdict=Verdict.NO_QUORUM))


def test_a_node_trusts_the_secret_of_its_key_store_and_no_revoked_one():
    seeker, newer, given = node().seeker, ClusterKey.generate(), ClusterKey.generate()
    store = replace(seeker.stored.store, autopilot=Autopilot(newer, 3, revoked=(SECRET.fingerprint,)))
    seeker.stored = seeker.stored._replace(store=store)
    assert seeker.trusted(SECRET) == [newer]
    assert seeker.trusted(given) == [given, newer]
    assert Host(1).seeker.trusted(SECRET) == [SECRET]
