"""The facts of simulated nodes, from their cores to the findings of another member."""

from tests.vsync.scenarios.sick_nodes import flap, running, sick, until_primary
from tests.vsync.some_statuses import cluster as made_up
from vsync.monitoring.health import findings
from vsync.runtime.overview import Overview
from vsync.runtime.vitals import Vitals
from vsync.transport.node_facts import FactExchange, encode_facts

NOW = 1 << 50


def facts_of(node):
    vitals = Vitals(node.core, None, None, "")
    return vitals._own(vitals._started + 60_000_000)


def test_a_member_that_restarted_during_a_probation_learns_of_it():
    cluster = running(5)
    flap(cluster, 5, times=2)
    assert sick(cluster[1])[5]["probation_us"]
    cluster[4].leave()
    cluster.advance(0.5)
    cluster[4].start()
    until_primary(cluster, [1, 2, 3, 4], 2)
    cluster.advance(1)
    assert not sick(cluster[4])

    exchange = FactExchange(7, 4)
    assert exchange.take(encode_facts(7, 2, 2, 0, facts_of(cluster[2])), {2}, NOW)
    rows = Overview(cluster[4].core.config, exchange, facts_of(cluster[4]), {}, 0, NOW).rows
    status = made_up(votes=[1] * 5, absent="e", cause="apart") | {"node": {"id": 4, "name": "d"}}
    status["facts"][1] |= {key: rows[2][key] for key in rows[2].keys() & {"primary", "sick_nodes"}}
    assert [(each.code, each.steps[-1].host) for each in findings(status)] == [("on_probation", "b")]
