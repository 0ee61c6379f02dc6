"""``vsync adopt``: the keys of the files become the first key store.

It takes two changes. With the first one the nodes open their join ports. Only then can they store the draft that
the second one names, so no remote client meets a node without its key.
"""

from __future__ import annotations

import secrets
from dataclasses import replace

from vsync.cluster.keystore.contents import Client, KeyStore
from vsync.cluster.management.changes import Changes, Draft, keep_trying
from vsync.cluster.management.local_store import LocalStore
from vsync.cluster.management.member_calls import Members
from vsync.cluster.management.own_node import OwnNode, Standing
from vsync.errors import RequestFailed
from vsync.ipc.remote.key_changes import new_pem
from vsync.ipc.remote.key_list import KeyList, read_key_list
from vsync.transport.cluster_key import Keys
from vsync.types.node_list import ADOPTING


def first_store(keys: Keys, key_list: KeyList | None = None) -> KeyStore:
    """Return the key store with which a cluster begins."""
    node_pem, clients = key_list or KeyList(new_pem(), ())
    return KeyStore(1, secrets.token_bytes(8), keys, node_pem, tuple(Client(*key) for key in clients))


def file_key_list(node: OwnNode) -> KeyList | None:
    """Return the key list that the node's configuration names. Raises ``ConfigError``."""
    return read_key_list(node.key_list_file)[0] if node.key_list_file else None


async def adopt(node: OwnNode, members: Members, local: LocalStore, changes: Changes, replace_lost: bool) -> bool:
    """Return false if the cluster was managed already. Raises ``VsyncError``.

    ``replace_lost``: the key store that the node list names is lost, so that of this node takes its place.
    """
    tried = False

    async def step() -> bool:
        nonlocal tried
        standing = node.primary()
        named = standing.node_list.key_store
        if standing.node_list.is_managed and not (replace_lost and await _is_lost(members, local, standing)):
            await changes.present()
            return True
        tried = True
        if not named:
            _check_cluster(node, standing)
            await changes.name_in_list(standing, ADOPTING)
        elif named == ADOPTING and local.present is None:
            await changes.propose(standing, Draft(await _of_files(node, members, standing)))
        elif local.present is not None:
            await changes.propose(standing, Draft(replace(local.present, serial=local.present.serial + 1)))
        else:
            raise RequestFailed("invalid", "this node has no key store either; run the command on a different node")
        return False

    while not await keep_trying(changes.runtime, step):
        pass
    return tried


async def _is_lost(members: Members, local: LocalStore, standing: Standing) -> bool:
    digest = standing.node_list.key_store
    try:
        local.find(digest) or await members.get(standing.members, digest)
    except RequestFailed:
        return True
    return False


def _check_cluster(node: OwnNode, standing: Standing) -> None:
    settings = standing.node_list.settings
    if settings is not None and (policy := settings.quorum.policy) in ("two_node", "none"):
        raise RequestFailed(
            "invalid",
            f"under policy {policy}, both sides of a network partition could change the keys; "
            "keep the static configuration",
        )
    if len(node.keys.accepted) > 1:
        raise RequestFailed("invalid", "a key rotation is in progress; finish it first")
    _check_complete(standing)


def _check_complete(standing: Standing) -> None:
    if names := ", ".join(peer.name for peer in standing.absent):
        raise RequestFailed("absent", f"a cluster can be adopted only while all nodes are members; start {names}")


async def _of_files(node: OwnNode, members: Members, standing: Standing) -> KeyStore:
    """All files must agree: else a revoked client key could come back, or a valid one get lost."""
    _check_cluster(node, standing)
    key_list, own_keys = file_key_list(node), tuple(key.fingerprint for key in node.keys.accepted)
    for peer, state in (await members.ask_all(standing.members, "state")).items():
        if not state["has_disk"]:
            raise RequestFailed("invalid", f"node {peer.name} has no state directory for the keys; configure one")
        if state["keys"] != own_keys:
            raise RequestFailed(
                "invalid", f"node {peer.name} has different cluster keys; finish the key rotation first"
            )
        if state["key_list"] and key_list is None:
            raise RequestFailed(
                "invalid", f"this node does not have the client keys; run the command on node {peer.name}"
            )
        if key_list is not None and state["key_list"] not in ("", key_list.fingerprint):
            raise RequestFailed(
                "invalid", f"node {peer.name} has a different client key list; copy the newest list to all nodes"
            )
    return first_store(node.keys, key_list)
