"""``vsync restore``: write the first node of a cluster from a backup. ``vsync init`` does the rest."""

from __future__ import annotations

import hashlib
import secrets
import shutil
import ssl
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import Any

from vsync.backup.file import STATES, Progress, no_progress
from vsync.cluster.keystore.backup import Backup, FormerNode
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import Folder, StoredNode
from vsync.cluster.keystore.ports import client_address, join_address
from vsync.cluster.lifecycle import Action, Command, HostState, decide
from vsync.cluster.management.certificates import caller_context, is_of_seeker
from vsync.cluster.management.member_calls import ask_nodes
from vsync.cluster.seeds.lookup import resolve
from vsync.cluster.setup import readiness
from vsync.cluster.setup.host_survey import Host, own_listen, survey
from vsync.cluster.setup.init import Wishes, check_nobody_calls, init
from vsync.cluster.setup.place import Place, writing
from vsync.cluster.setup.service import Daemon
from vsync.config import addresses
from vsync.config.file import cluster_name
from vsync.errors import ConfigError
from vsync.helpers.clock import EPOCH_2024_S, first_ring_seq
from vsync.helpers.url import host_and_port
from vsync.ipc.remote.host_names import connect
from vsync.ipc.remote.key_changes import certificate_of
from vsync.ring.membership.admission import HIGHEST_LEAP, RING_MARGIN
from vsync.ring.state_record import StateRecord
from vsync.runtime.storage.state_directory import STORES, StateDirectory
from vsync.services.states.catalog import Catalog
from vsync.store.blocks import size_of
from vsync.store.copies import Copy, Stamp
from vsync.store.saved import SavedStore
from vsync.transport.cluster_key import ClusterKey, Keys
from vsync.types.node_list import NodeList, Peer, parse_address
from vsync.types.settings import Settings
from vsync.types.views import RingId

_HALF_ID_BYTES = 4
_FIRST_SERIAL = 1  #: of the key store, until the first invitation or client key is made
_START_S = 60.0
_BATCH_BYTES = 4 << 20  #: of blocks in one transaction
#: Above an empty copy, and below every view of the restored cluster. Programs may have been told of later changes.
_RESTORED = Stamp(RingId(0, 1), 0, is_binding=False)


def restore(
    place: Place,
    backup: Backup,
    stores: Mapping[str, SavedStore],
    name: str,
    given: Sequence[str],
    seconds: float,
    tell: Callable[[str], None],
    confirm: Callable[[], None],
    listen: Sequence[str] = (),
    progress: Progress = no_progress,
) -> tuple[Mapping[str, Any], list[dict[str, Any]]]:
    """Return the same as ``init``. ``confirm`` is called before the node is written. Raises ``VsyncError``."""
    wishes = Wishes(backup.cluster, name, given, "", listen=own_listen(place, listen, given))
    host = survey(place)
    stored = host.stored
    is_repeated = stored is not None and not stored.invitation and stored.store.cluster.startswith(_mark(backup))
    if is_repeated:
        host.decide(Command.INIT)
        _check_no_second_cluster(place, backup)
    else:
        _check_host(place, host, backup)
        _check_cluster_is_gone(place, backup)
        own = _own_node(backup, wishes, tell)
        confirm()
        _check_cluster_is_gone(place, backup)  # the question may have been open for a long time
        Daemon(place).stop()
        check_nobody_calls(Command.RESTORE, host, own, wishes)
        place.write_state(_first_node(backup, own), partial(write_past, backup, stores, progress))
    if not place.config.exists():
        place.write_config(backup.cluster, {"transport": backup.transport, "mtu": backup.mtu}, wishes.listen)
    if _is_unfinished(place):
        # Each host answers before it looks, so of two that restore at once, at least one sees the other.
        daemon = Daemon(place)
        daemon.start(enable=False)
        daemon.wait(readiness.for_a_primary_view, max(seconds, _START_S))
        _check_no_second_cluster(place, backup)
    return init(place, wishes, seconds, tell)


def first_ring(backup: Backup, clock: int) -> int:
    """Return the ring number at which the restored node begins. ``clock``: that of a node without a past.

    The old cluster may have been ahead of the clock. Its lead is kept, so that a second restore of the same backup
    begins above the first one.
    """
    lead = max(backup.ring_seq - (backup.made - EPOCH_2024_S), 0)
    wanted = max(clock + lead, backup.ring_seq) + RING_MARGIN
    return max(backup.ring_seq, min(wanted, HIGHEST_LEAP))


def _check_host(place: Place, host: Host, backup: Backup) -> None:
    """Refuse unless a cluster may be created here. An interrupted set-up from another source is foreign."""
    creates = host.decide(Command.RESTORE) is Action.CREATE
    has_other_name = place.config.exists() and cluster_name(str(place.config)) != backup.cluster
    if not creates or has_other_name:
        decide(Command.RESTORE, HostState.FOREIGN, host.names)


def _check_cluster_is_gone(place: Place, backup: Backup) -> None:
    """Autopilot may have replaced all nodes since the backup, so the seeds of this host are probed too."""
    if found := survivors(backup, [address for seed in place.seeds() for address in resolve(seed)]):
        raise ConfigError(
            f"a node still responds at {', '.join(found)}, and two clusters would grant the same locks; run vsync "
            "check there to repair that cluster, or delete it with vsync leave --force on each of its hosts"
        )


def _is_unfinished(place: Place) -> bool:
    """True if the node has invited nobody, and has no keys but those of the backup."""
    stored = place.stored()
    return stored is not None and stored.store.serial == _FIRST_SERIAL


def _check_no_second_cluster(place: Place, backup: Backup) -> None:
    """Refuse if a node has the backup's certificate, but another cluster key. An unfinished restore is undone."""
    stored = place.stored()
    assert stored is not None
    found = [address for address in survivors(backup) if address not in stored.own.addresses]
    of_this_cluster = {answer.address for answer in ask_nodes(stored, found)}
    foreign = ", ".join(address for address in found if address not in of_this_cluster)
    if not foreign:
        return
    cause = f"an old or separately restored node responds at {foreign}, and two clusters would grant the same locks"
    if not _is_unfinished(place):
        raise ConfigError(f"{cause}; delete one of the clusters with vsync leave --force on each of its hosts")
    Daemon(place).stop()
    with writing(place.state_dir):
        shutil.rmtree(Folder(place.state_dir).path)  # the configuration may be the operator's, so it stays
    raise ConfigError(
        f"{cause}; this restore was undone; restore on one host only, and let the other hosts join it"
    )


def _own_node(backup: Backup, wishes: Wishes, tell: Callable[[str], None]) -> Peer:
    """Prefer the addresses that this host had, because the URLs of remote clients contain them."""
    name, given = wishes.name, wishes.addresses
    former = None if given else _former_node(backup, name or addresses.host_name())
    name = addresses.checked_name(name or (former.name if former else addresses.host_name()), "--name")
    choice = addresses.choose(former.addresses if former else given, listen=wishes.listen)
    for address in wishes.listen:
        addresses.check_ports(address)
    if why := f"the address of node {former.name} in the backup" if former else choice.why:
        tell(f"This host uses {parse_address(choice.addresses[0])[0]}: {why}. Override with --address.")
    return Peer(1, name, choice.addresses, 1)


def _former_node(backup: Backup, preferred_name: str) -> FormerNode | None:
    local = [node for node in backup.nodes if all(map(addresses.is_local, node.addresses))]
    return min(local, key=lambda node: node.name != preferred_name, default=None)


def _first_node(backup: Backup, own: Peer) -> StoredNode:
    settings = _settings_for_joins(backup.settings)
    node_list = replace(NodeList.of_file([own]), settings=settings, files=settings)
    cluster_id = _mark(backup) + secrets.token_bytes(_HALF_ID_BYTES)
    store = KeyStore(_FIRST_SERIAL, cluster_id, Keys(ClusterKey.generate()), backup.node_pem, backup.clients)
    return StoredNode(backup.cluster, own.node, node_list, b"", store)


def _settings_for_joins(settings: Settings) -> Settings:
    """No host can join under the policy ``manual``, and none gets its vote under ``auto_tie_breaker``."""
    policy = "majority" if settings.quorum.policy == "manual" else settings.quorum.policy
    return replace(settings, quorum=replace(settings.quorum, policy=policy, auto_tie_breaker=False))


def _mark(backup: Backup) -> bytes:
    """Return the first half of the restored cluster's id. A repeated command recognises its own work by it."""
    return hashlib.sha256(backup.text().encode()).digest()[:_HALF_ID_BYTES]


def write_past(
    backup: Backup, stores: Mapping[str, SavedStore], progress: Progress, directory: StateDirectory
) -> None:
    """Make the node wait for the old cluster's locks, and continue above its fencing tokens and with its rows.

    A store that the backup lacks has lost its rows, so it must not look like that of a new cluster.
    """
    timing = backup.settings.timing
    directory.write(StateRecord(first_ring(backup, first_ring_seq())).encode())
    directory.former_lease(timing.lease)
    directory.store_keep(timing.keep)
    for name in STORES:
        saved = stores.get(name)
        blocks = _batches(saved, progress) if saved is not None and name == STATES else ()
        directory.open_store(name, Copy(_RESTORED, dict(saved.rows) if saved else {}, is_new=False), blocks)


def _batches(states: SavedStore, progress: Progress) -> Iterator[dict[bytes, bytes]]:
    keys = Catalog(states.rows).block_keys()
    batch, done, yielded, total = {}, 0, 0, sum(map(size_of, keys))
    for key in keys:
        if (data := states.read_block(key)) is None:
            raise ConfigError("the backup has changed, or can no longer be read; check it, and repeat the command")
        batch[key], done = data, done + len(data)
        if done - yielded >= _BATCH_BYTES or done == total:
            yield batch
            progress(done, total)
            batch, yielded = {}, done


# -- survivors -------------------------------------------------------------------------------------------------
# Finds nodes of a backed-up cluster that still run. A restore beside them would grant each lock twice.
#
# The cluster key may have changed since the backup. The certificate at the port for remote clients has not.

ANSWER_S = 2.0
_THREADS = 32


def survivors(backup: Backup, also: Iterable[str] = ()) -> list[str]:
    """Return where a node answers that may belong to the backup's cluster: at its addresses, or at ``also``."""
    certificate = ssl.PEM_cert_to_DER_cert(certificate_of(backup.node_pem))

    def may_have_survived(address: str) -> bool:
        if shown := _certificate_at(client_address(address)):
            return shown == certificate
        # A paused daemon shows no certificate, and an adopted node may serve remote clients at another port.
        # A host that has lost its disk and is waiting for its seeds listens at the join port too, but has no node.
        port = join_address(address)
        return _accepts_connections(port) and not is_of_seeker(_certificate_at(port) or b"")

    addresses = list(dict.fromkeys([*(address for node in backup.nodes for address in node.addresses), *also]))
    with ThreadPoolExecutor(_THREADS) as pool:
        answers = list(pool.map(may_have_survived, addresses))
    return [address for address, survived in zip(addresses, answers, strict=True) if survived]


def _certificate_at(port: str) -> bytes | None:
    try:
        with (
            connect(host_and_port(port), ANSWER_S) as plain,
            caller_context().wrap_socket(plain) as connection,
        ):
            return connection.getpeercert(binary_form=True)
    except (OSError, ValueError):
        return None


def _accepts_connections(port: str) -> bool:
    try:
        connect(host_and_port(port), ANSWER_S).close()
    except (OSError, ValueError):
        return False
    return True
