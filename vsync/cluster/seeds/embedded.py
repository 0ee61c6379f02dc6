"""The arguments of ``vsync.Node(seeds=...)``, and the start of such a node."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from vsync.cluster.keystore import ports
from vsync.cluster.keystore.autopilot import MOST_EXPECTED
from vsync.cluster.keystore.folder import Folder
from vsync.cluster.keystore.join_secret import parse_secret, read_secret
from vsync.cluster.keystore.wishes import Wishes, split_seeds
from vsync.cluster.seeds.disk import Disk
from vsync.cluster.seeds.lookup import with_ports
from vsync.cluster.seeds.supervisor import Supervisor
from vsync.config import addresses
from vsync.config.file import DEFAULT_CLUSTER, Site, load, load_site, load_without_file, refuse_client_keys
from vsync.errors import ConfigError, NotConnected
from vsync.flows.server_exit import block_unless_exiting
from vsync.runtime.process import NodeProcess
from vsync.runtime.thread import LaunchSettings, NodeThread
from vsync.transport.config import TRANSPORTS, TransportConfig
from vsync.types.views import ClusterConfig, Peer


def wishes_of(
    seeds: str | Sequence[str],
    expect: int | None,
    secret: str | None,
    name: str | None,
    address: str | Sequence[str] | None,
    remove_after: float | None,
    leave_on_stop: bool,
    voters: int | None = None,
    no_vote: bool = False,
) -> Wishes:
    """Check the arguments of ``Node``. Raises ``ConfigError``."""
    if secret is not None and not isinstance(secret, str):
        raise ConfigError("secret must be the text of the join secret; to use a file, pass its contents")
    if remove_after is not None and not (isinstance(remove_after, int | float) and 0 < remove_after < math.inf):
        raise ConfigError("remove_after must be a number of seconds, or None for never")
    if expect is not None and (type(expect) is not int or not 1 <= expect <= MOST_EXPECTED):
        raise ConfigError(
            f"expect must be a number of hosts from 1 to {MOST_EXPECTED}, or None to found no cluster"
        )
    if name is not None and not isinstance(name, str):
        raise ConfigError("name must be a string")
    full, own = with_ports(split_seeds(_texts(seeds, "seeds")), _texts(address or (), "address"))
    given = read_secret(None, "secret=") if secret is None else parse_secret(secret, "secret=")
    return Wishes(
        full,
        given.key,
        0 if expect is None else expect,
        math.ceil(1000 * (remove_after or 0)),
        _is_true(leave_on_stop, "leave_on_stop"),
        addresses.checked_name(name, "name=") if name is not None else "",
        own,
        0 if voters is None else voters,
        given.literal,
        _is_true(no_vote, "no_vote"),
    )


def _is_true(value: object, argument: str) -> bool:
    """Programs may pass the text of a variable. It means the same as for ``vsync up``."""
    if not isinstance(value, str):
        return bool(value)
    import click  # takes milliseconds

    try:
        return bool(click.BOOL(value.strip() or False))
    except click.BadParameter:
        raise ConfigError(f"{argument} must be True or False, not {value!r}") from None


def _texts(given: str | Sequence[str], argument: str) -> list[str]:
    texts = list(given) if isinstance(given, list | tuple | set | frozenset) else [given]
    if not all(isinstance(text, str) for text in texts):
        raise ConfigError(f'{argument} must be a string such as "10.0.0.1:7410", or a list of such strings')
    return [str(text) for text in texts]


class Seeded:
    """What a ``Node`` needs to find its cluster. Raises ``ConfigError``."""

    def __init__(
        self,
        wishes: Wishes,
        config: ClusterConfig | str | os.PathLike[str] | None,
        transport: object,
        state_dir: str | os.PathLike[str] | None,
        timeout: float | None,
    ) -> None:
        if state_dir is None:
            raise ConfigError("seeds= requires state_dir=, in which the node remembers its cluster")
        if isinstance(config, ClusterConfig):
            raise ConfigError("seeds= cannot be combined with a ClusterConfig, because the cluster lists the nodes")
        self.state_dir = Path(state_dir).absolute()
        self._wishes, self._timeout = wishes, timeout
        self._file = None if config is None else os.path.abspath(config)
        self._site = _site(self._file, transport)
        if self._file and wishes.expect and not Folder(self.state_dir).exists():
            refuse_client_keys(self._file)

    @property
    def provisional(self) -> ClusterConfig:
        """A configuration that has only the names."""
        own = self._wishes.addresses or (f"localhost:{ports.FIRST}",)
        return ClusterConfig(self._site.cluster, 1, (Peer(1, self._wishes.name or addresses.host_name(), own),))

    def supervise(
        self, settings: LaunchSettings, launch: Callable[[LaunchSettings], NodeThread | NodeProcess]
    ) -> Supervisor:
        """Begin to look for the cluster. ``launch`` gets the ``settings``, completed with the node on the disk."""

        def launch_stored() -> NodeThread | NodeProcess:
            file, state_dir = self._file, self.state_dir
            loaded = load(file, state_dir=state_dir) if file else load_without_file(self._site, state_dir)
            found = replace(settings, config=loaded.cluster, transport=loaded.transport)
            return launch(replace(found, wishes=self._wishes))

        return Supervisor(Disk(self.state_dir), self._site, lambda: self._wishes, launch_stored, may_be_new=True)

    def wait_for_node(self, supervisor: Supervisor) -> None:
        """Return when the node runs. Raises ``VsyncError`` or ``TimeoutError``."""
        if not block_unless_exiting(supervisor.wait_for_launch, self._timeout):
            why = supervisor.why_waiting
            raise TimeoutError(f"the node has not found its cluster within {self._timeout:g} s: {why}")
        if supervisor.wait(0):
            raise supervisor.failure or NotConnected("the node was stopped before it had found its cluster")


def _site(file: str | None, transport: object) -> Site:
    if transport is None:
        return load_site(file) if file else Site(DEFAULT_CLUSTER, TransportConfig())
    if file or not isinstance(transport, TransportConfig) or transport.key or transport.kind not in TRANSPORTS:
        raise ConfigError(
            'with seeds=, transport= must be a TransportConfig for "zmq" or "udp" without a key, '
            "and cannot be combined with config="
        )
    return Site(DEFAULT_CLUSTER, transport)
