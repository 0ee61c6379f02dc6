"""The benchmark of every feature compares each interface with peers that are deployed like it."""

from tests.lab.feature_bench.results import RATE, lines, rates_in_turns
from tests.lab.ring_bench.report.rows import Sample


def measured(rates, rounds=1):
    return rates_in_turns({name: lambda rate=rate: Sample(rate) for name, rate in rates.items()}, rounds)


def ratios(rates):
    found = lines("lock", RATE, measured(rates))
    return {line.system: (line.peer, line.ratio, line.ratio_to_memory) for line in found if line.peer}


def test_each_ratio_is_to_the_faster_peer_of_its_deployment():
    peers = {"etcd": 100, "zookeeper": 150, "etcd-tls": 50, "etcd-memory": 300, "zookeeper-memory": 200}
    assert ratios({"threads": 600, "remote": 400, **peers}) == {
        "threads": ("zookeeper", 4, 2),
        "remote": ("etcd-tls", 8, None),
    }


def test_no_peer_stands_in_for_one_with_another_deployment():
    assert not ratios({"threads": 600, "etcd-tls": 50, "etcd-memory": 300})
    assert not ratios({"remote": 400, "etcd": 100})


def test_only_a_rival_makes_a_peer_hopeless():
    found = measured({"threads": 1, "etcd": 100, "zookeeper": 40, "etcd-tls": 10, "etcd-memory": 900}, rounds=3)
    turns = {name: len(samples) for name, samples in found.items()}
    assert turns == {"threads": 3, "etcd": 3, "zookeeper": 1, "etcd-tls": 3, "etcd-memory": 3}
