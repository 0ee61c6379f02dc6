"""Numbers on which the nodes of one ring must agree have the values of the releases."""

from __future__ import annotations

import pkgutil

import pytest

from dlm.table import constants

#: The reasons for these stand in ``dlm/table/constants.py``.
TABLE = {
    "DEMOTE_AFTER": 8, "VACANT_KEPT": 1024, "FENCE_BLOCK": 4096, "MARK_EVERY": 1024, "MAX_SPACES": 1000,
    "MAX_PER_USER": 100, "FIRST_BLOCK": 24, "OPERATION_BLOCK": 2,
}  # fmt: skip
TOKEN_KEY = "other members look for this key in the commit token"
CATALOG = "every member computes the catalog of the states with it"
KIND = "other members and lock recordings know the message by this number"
LOCK_FIELD = "every member reads the locks of the table with it"
INSTALL = "a node drops an INSTALL that exceeds it as garbage"
BARRIER = "every member opens barriers with it, and libraries read the result"
#: Those that belong to other layers: the value, and what depends on it.
OTHERS = {
    "dlm.protocol.arguments:PERMISSIONS": (0o660, "every member makes lockspaces with it"),
    "dlm.protocol.arguments:VALUE_LIMIT": (1024, "every member makes the lockspace default with it"),
    "dlm.table.copies.lease:DRIFT": ((101, 99), "every member waits so much longer than a lost node's lease"),
    "dlm.protocol.arguments:MAX_NAME": (300, "the tooz driver shortens long names to this length on every host"),
    "dlm.protocol.arguments:MAX_DELAY_MS": (3_600_000, INSTALL),
    "dlm.protocol.arguments:MAX_SPACE_NAME": (64, INSTALL),
    "dlm.protocol.arguments:MAX_VALUE_LIMIT": (1 << 16, INSTALL),
    "dlm.protocol.fact_rows:PORTION_BYTES": (72 << 10, INSTALL),
    "dlm.protocol.fact_rows:PORTION_ROWS": (256, INSTALL),
    "dlm.protocol.keep_secrets:SECRET_BYTES": (16, "any node must recognize the secret that resumes a kept lock"),
    "dlm.protocol.modes:PARTY": (0x100000, LOCK_FIELD),
    "dlm.protocol.modes:PERMIT": (0x80000, LOCK_FIELD),
    "dlm.protocol.passage:ARRIVAL.format": (">I?", BARRIER),
    "dlm.protocol.passage:GATE": (b"/barrier", "the parties of all releases meet at this name"),
    "dlm.protocol.passage:LAST_GENERATION": ((1 << 64) - 1, BARRIER),
    "dlm.protocol.passage:MAGIC": (b"bar1", BARRIER),
    "dlm.protocol.passage:PASSAGE.format": (">QI", BARRIER),
    "dlm.protocol.passage:SEAT_SIZE": (16, "a node drops an arrival with another size as garbage"),
    "dlm.protocol.passage:STATE.format": (">4sIQ", BARRIER),
    "dlm.protocol.permits:MAX_PERMITS": (1024, "a node drops a request for more permits as garbage"),
    "dlm.protocol.permits:SEMAPHORE_MARK": (b"sem1", "every member writes it into the value block of a gate"),
    "dlm.protocol.permits:_HANDLES": (1 << 41, LOCK_FIELD),
    "dlm.protocol.permits:_SIZES": (2048, LOCK_FIELD),
    "dlm.table.copies.keep_time:KEEP_ASIDE": (0x901, TOKEN_KEY),
    "dlm.table.copies.lease:ASIDE": (0x101, TOKEN_KEY),
    "dlm.table.copies.provisional:PROVISIONAL_ASIDE": (0xF01, TOKEN_KEY),
    "dlm.table.copies.lease:REMOTE_ASIDE": (0x301, TOKEN_KEY),
    "dlm.table.copies.saved_table:GOODBYE_ASIDE": (0x1601, TOKEN_KEY),
    "dlm.table.copies.saved_table:SAVED_ASIDE": (0xE01, TOKEN_KEY),
    "dlm.table.copies.stored_facts:FACTS_ASIDE": (0x1701, TOKEN_KEY),
    "dlm.table.facts.lineage:ACCEPTED_ASIDE": (0x1801, TOKEN_KEY),
    "dlm.table.grants.barriers:FLAGS": (0x100108, LOCK_FIELD),
    "dlm.table.grants.kept_locks:REPLACE": (1, "every member shortens a keep time for a KEEP with this mode"),
    "dlm.table.grants.kept_locks:SEALED": (1 << 32, "every member stores it in a kept lock that is being broken"),
    "dlm.table.grants.permits:ANCHOR": ((0, 1 << 34, 0), LOCK_FIELD),
    "dlm.table.grants.pins:PIN": ((0, 1 << 33, 0), LOCK_FIELD),
    "dlm.table.messages:Kind.ARRIVE": (43, KIND),
    "dlm.table.messages:Kind.COUNT": (41, KIND),
    "dlm.table.messages:Kind.INSTALL": (44, KIND),
    "dlm.table.messages:Kind.PERMIT": (42, KIND),
    "vsync.cluster.keystore.contents:MAX_BYTES": (
        2 << 20,
        "every node must accept the largest key store of the others",
    ),
    "vsync.cluster.management.messages:MAX_REQUEST": (8192, "a join port refuses a longer request"),
    "vsync.cluster.management.messages:VERSION": (
        1,
        "nodes fetch the key store from each other with this protocol",
    ),
    "vsync.types.node_list:DIGEST_BYTES": (16, "a node recognizes a managed cluster by a digest of this length"),
    "vsync.types.node_list:MAX_BYTES": (8192, "every member decides by it whether a change of the nodes is made"),
    "vsync.types.node_list:MAX_LINKS": (8, "a node refuses a node list with more addresses"),
    "vsync.types.node_list:MAX_VOTES": (1000, "a node refuses a node list with more votes"),
    "vsync.quorum.node_changes:REMEMBERED": (64, "every member computes the next node list with it"),
    "vsync.quorum.policy:ADMITTED_ASIDE": (0x803, TOKEN_KEY),
    "vsync.ring.membership.connectivity:EXACT": (20, "all nodes must choose the same nodes for a ring"),
    "vsync.ring.membership.interrupted:MAX_NOT_RECOVERED": (16, "the quorum relies on what others remember"),
    "vsync.ring.membership.interrupted:MAX_PENDING": (16, "the quorum relies on what others remember"),
    "vsync.ring.ordering.window:MAX_OUTSTANDING": (2048, "a node drops packets that are much further ahead"),
    "vsync.services.states.catalog:PASTS_KEPT": (10_000, CATALOG),
    "vsync.services.states.catalog:TAIL_BYTES": (16 << 10, CATALOG),
    "vsync.services.states.catalog:WRITERS_KEPT": (256, CATALOG),
    "vsync.services.states.extents:SEEN_KEPT": (16, CATALOG),
    "vsync.services.states.former_states:MARKS_ASIDE": (0x100, TOKEN_KEY),
    "vsync.services.states.messages:TAG": (0, TOKEN_KEY),
    "vsync.types.settings:FILE_KEEP": (0x303, TOKEN_KEY),
    "vsync.types.settings:FILE_SETTINGS": (0x103, TOKEN_KEY),
    "vsync.store.lineage:LINEAGE_ASIDE": (0x200, TOKEN_KEY),
    "vsync.store.blocks:KEY_BYTES": (32, CATALOG),
    "vsync.types.views:INDEX_BITS": (16, "every member computes the position of a message with it"),
    "vsync.types.views:LAZY_DATA": (b"\xa4lazy", "nodes recognize a member that takes lazy views by it"),
    "vsync.types.views:MAX_MESSAGE": (1 << 20, "every member must take the largest message of the others"),
    "vsync.types.views:MEMBER_DATA": (
        b"vsync replica 2",
        "nodes and members recognize the member of a state by it",
    ),
    "vsync.types.views:REPLICA_DATA": (b"vsync replica 1", "nodes refuse a replica that is too old by it"),
    "vsync.quorum.default_settings:FILE_DEFAULTS": (0xB03, TOKEN_KEY),
    "vsync.services.groups.messages:RESTARTS_ASIDE": (0x202, TOKEN_KEY),
    "vsync.wire.versions:RELEASE_ASIDE": (0xA03, TOKEN_KEY),
}
UPGRADE = (
    "Do not just update this test. A cluster is upgraded node by node, so nodes with the released value share a "
    "ring with yours, and two of them may grant the same lock. Keep the value, or let an ordered message change it "
    "once all members know the new one. The last way is to raise the service's rule_version: then old and new "
    "nodes form no ring, and the changelog must tell users to stop the whole cluster for the upgrade."
)


def test_the_constants_of_the_table_have_their_released_values() -> None:
    assert {name: value for name, value in vars(constants).items() if name.isupper()} == TABLE, UPGRADE


@pytest.mark.parametrize("name", OTHERS)
def test_a_shared_constant_of_another_layer_has_its_released_value(name: str) -> None:
    value, reason = OTHERS[name]
    assert pkgutil.resolve_name(name) == value, f"{name} has changed, but {reason}. {UPGRADE}"
