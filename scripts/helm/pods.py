"""Runs the pods of manifests as processes, simulating the kubelet, controllers, network and DNS of Kubernetes.

Every pod has a network namespace and gets a new address at each start. Containers see only the image's root file
system and their volumes. Must run in separate mount, network and PID namespaces: see check.sh.
"""

import http.client
import itertools
import math
import os
import re
import shutil
import signal
import ssl
import subprocess
import threading
import time

NAMESPACE = "kms"
LIMIT = 120
# Delays in seconds before a container is restarted or stopped. Kubernetes waits longer.
RESTART_PAUSE = 1
PRE_STOP_SLEEP_MAX = 0.5


def run(*command):
    subprocess.run([str(part) for part in command], check=True)


def wait_for(what, condition, limit=LIMIT):
    deadline = time.monotonic() + limit
    while True:
        found = condition()
        if found:
            return found
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {limit} s: {what}")
        time.sleep(0.1)


def image(root, programs):
    """Fills `root` with programs and their libraries, like scripts/Dockerfile. `programs` is keyed by image path."""
    for folder in ("etc/kes", "var/lib/kes", "tmp", "dev", "proc"):
        os.makedirs(f"{root}/{folder}")
    for path, program in programs.items():
        os.makedirs(root + os.path.dirname(path), exist_ok=True)
        shutil.copy(program, root + path)
        libraries = subprocess.run(["ldd", program], check=False, capture_output=True, text=True).stdout
        for library in re.findall(r"/\S+", libraries):
            os.makedirs(root + os.path.dirname(library), exist_ok=True)
            shutil.copy(library, root + library)
    with open(f"{root}/etc/nsswitch.conf", "w", encoding="utf-8") as file:
        file.write("hosts: files dns\n")
    with open(f"{root}/etc/hosts", "w", encoding="utf-8"):
        pass


class Pod:
    """A single run of a pod, from start to termination."""

    serials = itertools.count(1)

    def __init__(self, cluster, name, template, claims=()):
        self.cluster, self.name, self.template = cluster, name, template
        self.spec = template["spec"]
        self.security = self.spec["securityContext"]
        self.serial = next(self.serials)
        self.folder = f"{cluster.work}/pods/{self.serial}-{name}"
        self.address = f"10.77.{self.serial // 250}.{self.serial % 250 + 2}"
        self.network = f"pod{self.serial}"
        self.server = None
        self.is_ready = False
        self.live_at = None
        os.makedirs(self.folder)
        self._connect()
        self.volumes = {claim: cluster.volume(f"{claim}-{name}") for claim in claims}
        for volume in self.spec["volumes"]:
            self.volumes[volume["name"]] = self._volume(volume)

    def _connect(self):
        link = f"veth{self.serial}"
        run("ip", "netns", "add", self.network)
        run("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", self.network)
        run("ip", "link", "set", link, "master", "pods", "up")
        run("ip", "-n", self.network, "address", "add", f"{self.address}/16", "dev", "eth0")
        for device in ("lo", "eth0"):
            run("ip", "-n", self.network, "link", "set", device, "up")

    def _volume(self, volume):
        if "persistentVolumeClaim" in volume:
            return self.cluster.volume(volume["persistentVolumeClaim"]["claimName"])
        path = f"{self.folder}/volumes/{volume['name']}"
        os.makedirs(path)
        os.chown(path, 0, self.security["fsGroup"])
        os.chmod(path, 0o2770)
        if "emptyDir" in volume:
            return path
        source = volume.get("projected") or {"sources": [volume], **volume.get("secret", {})}
        # Like the kubelet, expose the files as symbolic links into a folder that can be replaced as a whole.
        data = f"{path}/..2026"
        os.mkdir(data)
        os.chmod(data, 0o755)
        os.symlink("..2026", f"{path}/..data")
        for part in source["sources"]:
            for name, content in self.cluster.files(part).items():
                with open(f"{data}/{name}", "wb") as file:
                    file.write(content)
                os.chown(f"{data}/{name}", 0, self.security["fsGroup"])
                os.chmod(f"{data}/{name}", source.get("defaultMode", 0o644))
                os.symlink(f"..data/{name}", f"{path}/{name}")
        return path

    def _environment(self, container):
        environment = {"PATH": "/usr/bin", "HOSTNAME": self.name}
        fields = {"metadata.name": self.name, "metadata.namespace": NAMESPACE}
        for entry in container.get("env", []):
            source = entry.get("valueFrom", {})
            if "fieldRef" in source:
                value = fields[source["fieldRef"]["fieldPath"]]
            elif "secretKeyRef" in source:
                reference = source["secretKeyRef"]
                value = self.cluster.secrets[reference["name"]][reference["key"]].decode()
            else:
                known = dict(environment)
                value = re.sub(r"\$\((\w+)\)", lambda name: known[name[1]], entry["value"])
            environment[entry["name"]] = value
        return environment

    def start(self, container):
        """Starts a process for the container, and appends its output to the container's log."""
        root = f"{self.folder}/{container['name']}-{time.monotonic_ns()}"
        run("cp", "-al", self.cluster.images[container["image"].split(":")[0]], root)
        mounts = [("/dev", "/dev", False), ("/proc", "/proc", False)]
        mounts.append((self.cluster.hosts, "/etc/hosts", True))
        for mount in container["volumeMounts"]:
            os.makedirs(root + mount["mountPath"], exist_ok=True)
            place = self.volumes[mount["name"]]
            mounts.append((place, mount["mountPath"], mount.get("readOnly", False)))
        for place, path, is_read_only in [(root, "", True), *mounts]:
            run("mount", "--bind", place, root + path)
            if is_read_only:
                run("mount", "-o", "remount,bind,ro", root + path)
        user, group = self.security["runAsUser"], self.security["runAsGroup"]
        command = [shutil.which("nsenter"), f"--net=/run/netns/{self.network}", shutil.which("chroot")]
        command += [f"--userspec={user}:{group}", f"--groups={self.security['fsGroup']}", root]
        command += [*container.get("command", ["kes"]), *map(str, container["args"])]
        with open(self.log(container["name"]), "ab") as log:
            return subprocess.Popen(
                command, env=self._environment(container), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def log(self, container):
        return f"{self.folder}/{container}.log"

    def text(self, container):
        with open(self.log(container), encoding="utf-8", errors="replace") as file:
            return file.read()

    def run_init_containers(self):
        for container in self.spec.get("initContainers", []):
            wait_for(f"{self.name}: {container['name']}", lambda c=container: self.start(c).wait(LIMIT) == 0)

    def probe(self, kind):
        """Sends the HTTP request of a probe like the kubelet, and returns whether it succeeded."""
        container = self.spec["containers"][0]
        request = container[kind]["httpGet"]
        port = next(port for port in container["ports"] if port["name"] == request["port"])
        context = ssl._create_unverified_context()  # the kubelet doesn't verify certificates
        connection = http.client.HTTPSConnection(
            self.address, port["containerPort"], timeout=container[kind]["timeoutSeconds"], context=context
        )
        assert request["scheme"] == "HTTPS"
        try:
            connection.request("GET", request["path"])
            return 200 <= connection.getresponse().status < 400
        except OSError:
            return False
        finally:
            connection.close()

    def stop(self, how=signal.SIGTERM):
        """Stops the server and the pod. After SIGTERM, the server must exit with code 0."""
        if how == signal.SIGTERM:
            sleep = self.spec["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"]
            time.sleep(min(sleep, PRE_STOP_SLEEP_MAX))
        server, self.server, self.is_ready = self.server, None, False
        server.send_signal(how)
        code = server.wait(self.spec["terminationGracePeriodSeconds"])
        assert how != signal.SIGTERM or code == 0, f"{self.name}: exit code {code}\n{self.text('kes')}"
        run("ip", "netns", "delete", self.network)


class Cluster:
    """The simulated resources of one Kubernetes namespace."""

    def __init__(self, program, work):
        self.work, self.hosts = work, f"{work}/hosts"
        self.images = {}
        self.add_image("keswick", {"/usr/bin/kes": program})
        self.secrets, self.config_maps = {}, {}
        self.pods = {}
        self.stateful_set = None
        self.broken = []
        # Names of the pods that cannot start, for example because their machine is down.
        self.unschedulable = set()
        # Lowest number of pods that were ready while an update replaced one.
        self.fewest_ready = math.inf
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "pods", "type", "bridge")
        run("ip", "address", "add", "10.77.0.1/16", "dev", "pods")
        run("ip", "link", "set", "pods", "up")
        self._name_pods()
        run("mount", "--bind", self.hosts, "/etc/hosts")
        threading.Thread(target=self._probe, daemon=True).start()

    def add_image(self, name, programs):
        self.images[name] = f"{self.work}/images/{name}"
        image(self.images[name], programs)

    def _name_pods(self):
        """Simulates DNS with a hosts file that lists every pod, and points the Service at a ready pod."""
        pods = list(self.pods.values())
        lines = ["127.0.0.1 localhost"]
        for pod in pods:
            service = f"{pod.name}.{self.stateful_set['spec']['serviceName']}"
            lines.append(f"{pod.address} {service} {service}.{NAMESPACE}.svc")
        ready = [pod.address for pod in pods if pod.is_ready]
        # The Service may pick any ready pod. Pick the last, which a scale-down removes first. If no pod is ready, use
        # the address of the bridge, where nothing listens.
        lines.append(f"{ready[-1] if ready else '10.77.0.1'} keswick.{NAMESPACE}.svc")
        text = "\n".join(lines) + "\n"
        # Rewrite the hosts file in place, because it is bind-mounted into the containers.
        with open(self.hosts, "a+", encoding="utf-8") as file:
            file.seek(0)
            if file.read() != text:
                file.truncate(0)
                file.write(text)

    def _probe(self):
        """Runs the kubelet's probes, and records each server that the kubelet would restart."""
        while True:
            for pod in list(self.pods.values()):
                if pod.server is None:
                    continue
                is_live = pod.probe("livenessProbe")
                is_ready = pod.probe("readinessProbe")
                if pod.server is None:
                    continue
                pod.is_ready = is_ready
                if is_live:
                    pod.live_at = time.monotonic()
                probe = pod.spec["containers"][0]["livenessProbe"]
                limit = probe["periodSeconds"] * probe["failureThreshold"]
                if pod.live_at and time.monotonic() - pod.live_at > limit:
                    self.broken.append(f"{pod.name} is not live")
                if pod.server and pod.server.poll() is not None:
                    self.broken.append(f"{pod.name} has ended: {pod.text('kes')}")
            self._name_pods()
            time.sleep(0.2)

    def files(self, source):
        """Returns the contents of a ConfigMap or Secret by file name."""
        if "configMap" in source:
            content = self.config_maps[source["configMap"]["name"]]
            source = source["configMap"]
        else:
            source = source["secret"]
            content = self.secrets[source.get("secretName") or source["name"]]
        items = source.get("items")
        if items is None:
            return content
        return {item["path"]: content[item["key"]] for item in items}

    def volume(self, claim):
        """Returns the path of a persistent volume, and creates the volume on its first claim."""
        path = f"{self.work}/claims/{claim}"
        if not os.path.exists(path):
            os.makedirs(path)
            os.chown(path, 0, 65532)
            os.chmod(path, 0o2770)
        return path

    def apply(self, manifests):
        """Applies all manifests except Jobs. Updates pods one at a time, like the StatefulSet controller."""
        for manifest in manifests:
            if manifest["kind"] == "ConfigMap":
                files = {name: text.encode() for name, text in manifest["data"].items()}
                self.config_maps[manifest["metadata"]["name"]] = files
        self.stateful_set = next(found for found in manifests if found["kind"] == "StatefulSet")
        spec = self.stateful_set["spec"]
        assert spec["podManagementPolicy"] == "Parallel"
        wanted = [f"{self.stateful_set['metadata']['name']}-{index}" for index in range(spec["replicas"])]
        self.stop([name for name in self.pods if name not in wanted])
        outdated = [name for name, pod in self.pods.items() if pod.template != spec["template"]]
        self.start([name for name in wanted if name not in self.pods and name not in self.unschedulable])
        # With `Parallel`, the controller replaces the last outdated pod even if pods before it are unavailable.
        for name in sorted(outdated, reverse=True):
            if any(other > name for other in self.unschedulable):
                break
            self.fewest_ready = min(self.fewest_ready, sum(self.pods[other].is_ready for other in self.pods) - 1)
            self.restart(name)

    def find(self, kind: str, name: str) -> dict[str, object] | None:
        """Returns an object as the API server would, or `None` if it doesn't exist."""
        if kind == "statefulsets":
            return self.stateful_set
        metadata = {"apiVersion": "v1", "metadata": {"name": name}}
        if kind == "pods" and name in self.pods:
            ready = {"type": "Ready", "status": str(self.pods[name].is_ready)}
            return {**metadata, "kind": "Pod", "status": {"conditions": [ready]}}
        return {**metadata, "kind": "Secret"} if kind == "secrets" and name in self.secrets else None

    def start(self, names):
        """Starts pods in parallel, without waiting for them to become ready."""
        spec = self.stateful_set["spec"]
        claims = [claim["metadata"]["name"] for claim in spec["volumeClaimTemplates"]]
        started = [Pod(self, name, spec["template"], claims) for name in names]

        def begin(pod):
            pod.run_init_containers()
            pod.server = pod.start(pod.spec["containers"][0])

        for pod in started:
            self.pods[pod.name] = pod
        self._each(begin, started)

    def stop(self, names, how=signal.SIGTERM):
        self._each(lambda name: self.pods[name].stop(how), names)
        for name in names:
            del self.pods[name]

    @staticmethod
    def _each(action, subjects):
        failures = []

        def guarded(subject):
            try:
                action(subject)
            except BaseException as failure:  # raised after all threads have finished
                failures.append(failure)

        threads = [threading.Thread(target=guarded, args=(subject,)) for subject in subjects]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        if failures:
            raise failures[0]

    def restart(self, name):
        """Restarts a pod, as a drain, an update or a pod deletion would."""
        self.stop([name])
        self.start([name])
        self.until_ready([name])

    def until_ready(self, names=None):
        names = list(self.pods) if names is None else names
        try:
            wait_for(f"ready: {names}", lambda: all(self.pods[name].is_ready for name in names))
        except AssertionError as failure:
            logs = [f"== {name}\n{self.pods[name].text('kes')[-2000:]}" for name in names]
            raise AssertionError("\n".join([str(failure), *logs])) from None

    def run_pod(self, manifest):
        """Runs a pod to completion and returns its output."""
        pod = Pod(self, manifest["metadata"]["name"], manifest)
        container = pod.spec["containers"][0]
        code = pod.start(container).wait(LIMIT)
        run("ip", "netns", "delete", pod.network)
        assert code == 0, pod.text(container["name"])
        return pod.text(container["name"])

    def run_job(self, job):
        """Runs a Job to completion. Returns whether it succeeded, and its output."""
        spec = job["spec"]
        policy = spec["template"]["spec"]["restartPolicy"]
        for _ in range(spec["backoffLimit"] + 1 if policy == "Never" else 1):
            pod = Pod(self, job["metadata"]["name"], spec["template"])
            pod.run_init_containers()

            def finish(container, pod=pod):
                deadline = time.monotonic() + LIMIT
                while pod.start(container).wait(LIMIT) != 0:
                    if policy == "Never" or time.monotonic() > deadline:
                        return False
                    time.sleep(RESTART_PAUSE)
                return True

            outcomes = []
            self._each(lambda container: outcomes.append(finish(container)), pod.spec["containers"])
            run("ip", "netns", "delete", pod.network)
            text = "".join(pod.text(container["name"]) for container in pod.spec["containers"])
            if all(outcomes):
                return True, text
        return False, text

