"""The objects of the Kubernetes example, in a real cluster."""

import contextlib
import json
import shlex

from tests.packages.support import commands_of
from tests.platforms.cluster import kubernetes_cluster
from tests.platforms.installation import Installation, fences_in
from tests.platforms.rig import eventually

PODS = ["vsync-0", "vsync-1", "vsync-2"]
SAFE_MACHINE = "machine1"  #: it runs the witnesses, so no test powers it off


def is_ready(pod):
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", ())}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def restarts(pod):
    """Return how often the kubelet has restarted the pod's main container."""
    return sum(each["restartCount"] for each in pod["status"].get("containerStatuses", ()))


class Manifests(Installation):
    first_node = "vsync-0"

    def __init__(self, rig, machines):
        self.rig, self.machines = rig, machines
        labels = (f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn"))
        self.run(f"kubectl label namespace default {' '.join(labels)}")

    def check_out(self, source):
        """The commands of the manual get the manifests of this source."""
        self.run(f"cp -r {shlex.quote(str(source))}/configs .")

    def run(self, script, text=""):
        """The API server warns of deprecated fields, and of pods that Pod Security would refuse."""
        done = self.rig.attempt(script, text=text)
        assert done.returncode == 0, done.stdout + done.stderr
        assert "Warning:" not in done.stderr
        return done.stdout

    def follow(self, heading):
        self.run(commands_of("kubernetes.md", heading))

    def update(self):
        """Apply the manifest and wait for the update, with the commands of the first start."""
        self.run(commands_of("kubernetes.md", "Start").partition("\n")[2])

    def get(self, what):
        return json.loads(self.run(f"kubectl get {what} -o json"))

    def pods(self, application="vsync"):
        found = self.get(f"pods -l app.kubernetes.io/name={application}")["items"]
        return {pod["metadata"]["name"]: pod for pod in found}

    def restarts(self, application="vsync"):
        return {name: restarts(pod) for name, pod in self.pods(application).items()}

    def wait_until_ready(self):
        eventually(lambda: [name for name, pod in self.pods().items() if is_ready(pod)] == PODS, "ready pods")
        self.wait_for_voters(PODS)

    def attempt_in(self, pod, command):
        return self.rig.attempt(f"kubectl exec {pod} -- {command}")

    def is_live(self, name):
        """Run the pod's liveness probe now. The kubelet would need a minute to show its opinion."""
        command = self.pods()[name]["spec"]["containers"][0]["livenessProbe"]["exec"]["command"]
        return self.attempt_in(name, shlex.join(command)).returncode == 0

    def hosts_file(self, name):
        """Return the file that the pod sees as ``/etc/hosts``."""
        pod = self.pods()[name]
        return self.rig.path(f"{pod['spec']['nodeName']}/lib/kubelet/pods/{pod['metadata']['uid']}/etc-hosts")

    def signal(self, name, container, signal):
        """Send a signal to process 1 of a container. From within its own namespace, it would ignore SIGSTOP."""
        pod = self.pods()[name]
        statuses = pod["status"]["initContainerStatuses"] + pod["status"]["containerStatuses"]
        (identifier,) = (each["containerID"].partition("://")[2] for each in statuses if each["name"] == container)
        self.machines[pod["spec"]["nodeName"]].run(f"ctr --namespace k8s.io task kill -s {signal} {identifier}")

    def working(self):
        running = (name for name, pod in self.pods("worker").items() if is_ready(pod))
        return {name: fence for name in running for fence in fences_in(self.output(name))}

    def worker_pod(self, name, *command):
        """Return a pod with the image, user, variables and key of the worker."""
        spec = self.get("deployment/worker")["spec"]["template"]["spec"]
        spec["containers"][0] |= {"command": command, "resources": {"requests": {"cpu": "20m"}}}
        spec |= {"nodeName": SAFE_MACHINE, "restartPolicy": "Never"}
        return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}

    def start_program(self, name, *command):
        self.run("kubectl create -f -", json.dumps(self.worker_pod(name, *command)))

    def output(self, pod):
        return self.rig.attempt(f"kubectl logs {pod}").stdout

    def remove_programs(self, *names):
        self.run(f"kubectl delete pod --wait=false {' '.join(names)}")

    def describe(self):
        script = """set +e; kubectl get pods -A -o wide; kubectl get events --sort-by=.lastTimestamp | tail -n 30
            for pod in $(kubectl get pods -o name); do echo "--- $pod"; kubectl logs --tail 30 $pod; done"""
        return f"{self.rig.logs()}\n{self.rig.attempt(script).stdout}"


@contextlib.contextmanager
def started_example(folder, images, source, ip_version):
    """Yield a new cluster that has run the commands of the manual with the manifests of this source."""
    with kubernetes_cluster(folder, images.archive, ip_version) as (rig, machines):
        cluster = Manifests(rig, machines)
        cluster.check_out(source)
        cluster.follow("Start")
        cluster.follow("Programs")
        yield cluster
