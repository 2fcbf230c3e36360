"""A one-node Kubernetes on a test host, with its own containerd. It has no kube-proxy, DNS, ingress or git controller."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from benchmarks.peers.cgroups import removing_new_cgroups
from tests.support.hosts.dockerd import wait_until
from tests.support.hosts.namespaces import PATH, Host
from tests.support.images.archives import busybox_image, docker_archive

DAEMONS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet")
TIMEOUT_SECONDS = 240


class Kubernetes:
    """A cluster with at most one deployment, `web`. All its processes end with their PID namespace."""

    def __init__(self, host: Host, home: Path) -> None:
        self._host = host
        self._home = home
        self._environment = {"PATH": PATH, "HOME": str(home), "KUBECONFIG": str(home / "kubeconfig")}
        script = str(Path(__file__).with_suffix(".sh"))
        command = [*host.enter, "unshare", "--pid", "--kill-child", "--mount-proc", "bash", script, host.address]
        with (home / "script.log").open("w") as log:
            self._process = subprocess.Popen(command, cwd=home, env=self._environment, stdin=subprocess.DEVNULL, stderr=log)

    def is_ready(self) -> bool:
        if self._process.poll() is not None:
            raise RuntimeError(f"kubernetes.sh exited with code {self._process.returncode}")
        return (self._home / "ready").exists()

    def deploy(self, container: dict[str, Any], *, replicas: int, batch: int, proof_seconds: int) -> None:
        """Create the deployment or update it start-first, and wait for its rollout."""
        labels = {"app": "web"}
        pod = {"automountServiceAccountToken": False, "containers": [container]}
        spec = {
            "replicas": replicas,
            "minReadySeconds": proof_seconds,
            "strategy": {"rollingUpdate": {"maxSurge": batch, "maxUnavailable": 0}},
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        }
        deployment = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec}
        self._kubectl("apply", "--filename=-", text=json.dumps(deployment))
        self._kubectl("rollout", "status", "deployment/web")

    def remove(self) -> None:
        self._kubectl("delete", "deployment/web", "--ignore-not-found")
        self.settle()

    def settle(self) -> None:
        """Wait until the old pods are gone, which a rollout doesn't."""
        replicas = int(self._kubectl("get", "deployments", "--output=jsonpath={.items[*].spec.replicas}") or 0)

        def are_gone() -> bool:
            time.sleep(0.3)  # each poll costs the API server CPU time
            return len(self._kubectl("get", "pods", "--output=name").split()) == replicas

        wait_until(are_gone, TIMEOUT_SECONDS, "old pods are still running")

    def daemons(self) -> list[int]:
        """Return the PIDs of the control plane and the kubelet."""
        (script,) = _children(self._process.pid)
        pids = {Path(f"/proc/{pid}/cmdline").read_text().partition("\0")[0]: pid for pid in _children(script)}
        return [pids[name] for name in DAEMONS]

    def close(self) -> None:
        if self._process.poll() is None:
            for script in _children(self._process.pid):
                os.kill(script, signal.SIGKILL)
        self._process.wait()

    def _kubectl(self, *arguments: str, text: str = "") -> str:
        command = [*self._host.enter, "kubectl", *arguments]
        return subprocess.check_output(command, input=text, env=self._environment, text=True, timeout=TIMEOUT_SECONDS)


@contextlib.contextmanager
def kubernetes_on(host: Host, home: Path, image: bytes) -> Iterator[Kubernetes]:
    """Run a cluster whose node has the archive `image`. Add the ends of its logs to any error."""
    (home / "image.tar").write_bytes(image)
    (home / "pause.tar").write_bytes(busybox_image(form=docker_archive, name="localhost/pause:1", Cmd=["/bin/sleep", "1d"]))
    with removing_new_cgroups("k8s.io"), contextlib.closing(Kubernetes(host, home)) as cluster:
        try:
            wait_until(cluster.is_ready, TIMEOUT_SECONDS, "Kubernetes did not become ready")
            yield cluster
        except Exception as error:
            for log in home.glob("*.log"):
                error.add_note(f"--- {log.name}\n{log.read_text()[-1000:]}")
            raise


def _children(pid: int) -> list[int]:
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
