"""Debian's Docker engine in a rig."""

import contextlib
import json

from tests.platforms.rig import PROGRAMS, eventually, sealed_rig


@contextlib.contextmanager
def docker_engine(folder):
    """Yield a rig in which ``docker`` and ``docker compose`` work. It has no image yet."""
    with sealed_rig(folder) as rig:
        rig.serve_names()
        rig.path(".docker/cli-plugins").mkdir(parents=True)
        rig.path(".docker/cli-plugins/docker-compose").symlink_to((PROGRAMS / "bin/docker-compose").resolve())
        settings = {
            "hosts": [rig.env["DOCKER_HOST"]],
            "data-root": f"{folder}/docker",
            "storage-driver": "overlay2",
        }
        rig.path("daemon.json").write_text(json.dumps(settings))
        # By default it lowers its OOM score, which needs a capability that root may lack.
        rig.start("dockerd", "exec dockerd --config-file daemon.json --oom-score-adjust 0")
        eventually(lambda: rig.succeeds("docker version"), "the Docker engine")
        yield rig
