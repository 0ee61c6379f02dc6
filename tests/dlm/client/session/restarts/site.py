"""Daemons that keep locks and serve remote clients, and a watch over what programs see of their locks."""

import contextlib
import subprocess
import sys
import threading

import dlm
from tests.lab.ring.relay import TcpRelay
from tests.lab.ring.remote_access import RemoteAccess
from tests.timers import LiveCluster
from tests.waiting import until
from vsync.testing.local_cluster import die_with_parent

KEEP_MS = 60_000  #: a busy machine starts a daemon slowly
LONG_S = 90


class Site(RemoteAccess):
    def __init__(self, nodes=3, cluster_class=LiveCluster, **timing):
        self.cluster = cluster_class(nodes, timing={"keep_ms": KEEP_MS, **timing})
        super().__init__(self.cluster)
        self.stack = contextlib.ExitStack()

    def connect(self, url, **options):
        return self.stack.enter_context(contextlib.closing(dlm.connect(url, **options)))

    def local(self, node, **options):
        return self.connect(self.cluster[node].url, **options)

    def remote(self, nodes="abc", **options):
        return self.connect(self.url(*nodes), **options)

    def cable(self, *others):
        """Return a cable to node a, and a URL that leads through it, and then to the other nodes."""
        relay = self.stack.enter_context(contextlib.closing(TcpRelay(self.ports["a"])))
        return relay, self.url("a", *others).replace(f":{self.ports['a']}", f":{relay.port}", 1)

    def locks(self, node):
        """Return the status of a node's lock service; it is empty while the node is away."""
        return (self.cluster.status(node) or {}).get("services", {}).get("dlm", {})

    def heal(self):
        """Start the nodes that are down, and wait until all give locks and none is parked."""
        for name in set(self.cluster.names) - set(self.cluster.running):
            self.cluster.restart(name)
        self.cluster.wait_view(self.cluster.names)
        for name in self.cluster.names:
            until(lambda name=name: self.locks(name).get("waiting") == [] and not self.locks(name)["parked"])

    def restart(self, node):
        """Do what ``systemctl restart`` does."""
        assert self.cluster.leave(node) == 0
        self.heal()

    def start(self, *words, url):
        """Start ``dlm`` or ``vsync``."""
        command = [sys.executable, "-m", words[0], words[1], "--url", url, *words[2:]]
        child = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, preexec_fn=die_with_parent()
        )
        self.stack.enter_context(child)
        self.stack.callback(child.kill)
        return child

    def job(self, name, url, *options):
        """Return a ``dlm run`` whose command has begun. It ends with 0 when it has read a line."""
        child = self.start("dlm", "run", *options, name, "sh", "-c", "echo runs; read line", url=url)
        assert child.stdout.readline() == "runs\n"
        return child


class Watch:
    """Looks at handles all the time. At the end of ``with`` each must have been valid, with its first token."""

    def __init__(self, handles):
        self._fences = [(held, fences(held)) for held in handles]
        self._doubts = {}
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def _run(self):
        while not self._over.wait(0.01):
            for held, first in self._fences:
                if not held.valid or fences(held) != first:
                    self._doubts.setdefault(id(held), repr(held))

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *error):
        self._over.set()
        self._thread.join()
        assert not list(self._doubts.values())
        assert all(held.valid for held, _ in self._fences)


def fences(held):
    return [part.fence for part in held._parts]
