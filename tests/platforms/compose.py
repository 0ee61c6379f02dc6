"""The project of the Compose file, under a real Docker engine."""

import json
import shlex

from tests.platforms.installation import Installation, fences_in, printed
from tests.platforms.rig import eventually

NODES = ["node1", "node2", "node3"]
REPLICAS = ["app-1", "app-2"]


def container(name):
    """Return the name that Compose gives to the container of a node or of a replica."""
    return f"vsync-{name}" if name in REPLICAS else f"vsync-{name}-1"


class Project(Installation):
    first_node = "node1"

    def __init__(self, rig):
        self.rig = rig

    def check_out(self, source):
        """Put this source into the rig, as ``git checkout`` would. The file ``.env`` stays."""
        self.rig.run(f"mkdir -p clone; tar -c -C {shlex.quote(str(source))} --exclude=./tests . | tar -x -C clone")

    def follow(self, commands):
        """Run commands of the manual that stay in the foreground, and wait for the cluster."""
        self.rig.start("compose", commands, self.rig.folder / "clone")
        self.wait_for_voters(NODES)

    def run(self, script):
        return self.rig.run(script, self.rig.folder / "clone/configs/compose")

    def up(self):
        self.run("docker compose up --detach")
        self.wait_for_voters(NODES)

    def update_nodes(self):
        """Replace one node at a time, with the command of the manual."""
        for node in NODES:
            before = self.inspect(node)["Id"]
            self.run(printed("deploy.md", "docker compose up --wait").replace("NODE", node))
            assert self.inspect(node)["Id"] != before

    def attempt_in(self, name, command):
        return self.rig.attempt(f"docker exec {container(name)} {command}")

    def inspect(self, name):
        return json.loads(self.rig.run(f"docker inspect {container(name)}"))[0]

    def log(self, name):
        """Return the output of the container's current process."""
        since = f"$(docker inspect --format '{{{{.State.FinishedAt}}}}' {container(name)})"
        return self.rig.attempt(f"docker logs --since {since} {container(name)} 2>&1").stdout

    def working(self):
        running = self.rig.run("docker ps --filter status=running --format '{{.Names}}'").split()
        return {
            name: fence for name in REPLICAS if container(name) in running for fence in fences_in(self.log(name))
        }

    def wait_until_healthy(self):
        eventually(
            lambda: all(self.inspect(each)["State"]["Health"]["Status"] == "healthy" for each in NODES), "health"
        )

    def cpu_seconds(self, name):
        """Return what the container has used so far, including its health checks."""
        usage = f"/sys/fs/cgroup/*cpuacct*/docker/{self.inspect(name)['Id']}/cpuacct.usage"
        return int(self.rig.run(f"cat {usage}")) / 1e9

    def client_key(self):
        return self.rig.path("docker/volumes/vsync_client-key/_data/app.key").read_text()

    def start_program(self, name, *command):
        """It gets the image, user, variables and key of the application."""
        self.run(f"docker compose run --detach --no-deps --name {name} app {shlex.join(command)}")

    def output(self, name):
        return self.rig.run(f"docker logs {name} 2>&1")

    def remove_programs(self, *names):
        self.rig.run(f"docker rm --force {' '.join(names)}")

    def describe(self):
        script = 'docker ps -a; for each in $(docker ps -a --format "{{.Names}}"); do echo "--- $each"; '
        script += "docker logs --timestamps --tail 25 $each 2>&1; done"
        return f"{self.rig.logs()}\n{self.rig.attempt(script).stdout}"
