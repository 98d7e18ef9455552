"""Runs packaging/kubernetes/roll against a real API server and controller manager, with the shipped manifests.

There are no machines: this script sets the pods' status, and answers `kubectl exec`. Needs etcd, kube-apiserver,
kube-controller-manager, kubectl and openssl.
"""

import json
import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

MANIFESTS = Path(__file__).resolve().parents[2] / "packaging/kubernetes"
PODS = [f"stator-{ordinal}" for ordinal in range(6)]
TIMEOUT = 300
# How long the controllers and the script get to do something wrong.
QUIET_SECONDS = 15
# How long a new pod takes to become ready.
START_SECONDS = 3


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


def check(condition: bool, claim: str) -> None:
    if not condition:
        raise SystemExit(f"failed: {claim}")
    print(f"ok: {claim}", flush=True)


class ControlPlane:
    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder = folder
        self.stack = stack
        self.refusal = folder / "unsafe"
        self.env = {**os.environ, "KUBECONFIG": str(folder / "config"), "KUBECACHEDIR": str(folder / "cache")}
        self.start_api_server()
        self.wait_until(lambda: self.succeeds("get", "--raw", "/readyz"))
        self.spawn(
            "kube-controller-manager", f"--kubeconfig={folder}/config", "--leader-elect=false", "--secure-port=0"
        )
        shim = folder / "kubectl"
        shim.write_text(
            f'#!/bin/sh\ncase " $* " in *" exec "*) ! cat {self.refusal} 2>/dev/null; exit;; esac\n'
            f'exec {shutil.which("kubectl")} "$@"\n'
        )
        shim.chmod(0o755)
        self.env["PATH"] = f"{folder}:{self.env['PATH']}"

    def start_api_server(self) -> None:
        folder = self.folder
        clients = f"http://127.0.0.1:{free_port()}"
        port = free_port()
        self.spawn(
            "etcd",
            f"--data-dir={folder}/etcd",
            f"--listen-client-urls={clients}",
            f"--advertise-client-urls={clients}",
            f"--listen-peer-urls=http://127.0.0.1:{free_port()}",
        )
        subprocess.run(["openssl", "genrsa", "-out", folder / "key", "2048"], check=True, capture_output=True)
        token = os.urandom(16).hex()
        (folder / "tokens").write_text(f"{token},admin,1,system:masters\n")
        self.spawn(
            "kube-apiserver",
            f"--etcd-servers={clients}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--secure-port={port}",
            f"--cert-dir={folder}",
            f"--token-auth-file={folder}/tokens",
            "--service-account-issuer=https://127.0.0.1",
            f"--service-account-key-file={folder}/key",
            f"--service-account-signing-key-file={folder}/key",
            "--service-cluster-ip-range=10.0.0.0/24",
        )
        server = f"--server=https://127.0.0.1:{port}"
        self.kubectl("config", "set-cluster", "test", server, "--insecure-skip-tls-verify")
        self.kubectl("config", "set-credentials", "admin", f"--token={token}")
        self.kubectl("config", "set-context", "test", "--cluster=test", "--user=admin", "--namespace=stator")
        self.kubectl("config", "use-context", "test")

    def spawn(self, *command: str, is_quiet: bool = True) -> subprocess.Popen[bytes]:
        log = self.stack.enter_context((self.folder / "log").open("ab")) if is_quiet else None
        process = self.stack.enter_context(subprocess.Popen(command, env=self.env, stdout=log, stderr=log))
        self.stack.callback(process.kill)
        return process

    def kubectl(self, *arguments: str) -> str:
        return subprocess.run(["kubectl", *arguments], env=self.env, check=True, stdout=subprocess.PIPE).stdout.decode()

    def succeeds(self, *arguments: str) -> bool:
        return subprocess.run(["kubectl", *arguments], env=self.env, capture_output=True).returncode == 0

    def wait_until(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT
        while not condition():
            if time.monotonic() > deadline:
                raise SystemExit(f"failed: timed out. The log ends with:\n{(self.folder / 'log').read_text()[-3000:]}")
            time.sleep(0.2)


class Kubelets:
    """Makes new pods ready, except the broken ones, and records what was stopped."""

    def __init__(self, plane: ControlPlane) -> None:
        self.plane = plane
        self.broken: set[str] = set()
        self.first_seen: dict[str, float] = {}
        self.replaced: list[str] = []
        self.most_down = 0

    def step(self) -> int:
        """Returns the number of pods that are down."""
        pods: list[dict[str, Any]] = json.loads(self.plane.kubectl("get", "pods", "--output=json"))["items"]
        down = len(PODS)
        for pod in pods:
            name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
            if uid not in self.first_seen:
                self.first_seen[uid] = time.monotonic()
                self.replaced.append(name)
            conditions = pod["status"].get("conditions", [])
            is_ready = any(item["type"] == "Ready" and item["status"] == "True" for item in conditions)
            down -= is_ready
            should_be_ready = name not in self.broken and time.monotonic() > self.first_seen[uid] + START_SECONDS
            if is_ready != should_be_ready:
                container = {"name": "stator", "state": {"running": {"startedAt": "2030-01-01T00:00:00Z"}}}
                ready = {"type": "Ready", "status": str(should_be_ready)}
                status = {"phase": "Running", "conditions": [ready], "containerStatuses": [container]}
                patch = json.dumps({"metadata": {"uid": uid}, "status": status})
                self.plane.succeeds("patch", "pod", name, "--subresource=status", f"--patch={patch}")
        self.most_down = max(self.most_down, down)
        return down

    def run_until(self, condition: Callable[[int], bool]) -> None:
        self.plane.wait_until(lambda: condition(self.step()))

    def run_for(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        self.run_until(lambda _: time.monotonic() > end)

    def reset(self) -> None:
        self.replaced.clear()
        self.most_down = 0


def main(plane: ControlPlane) -> None:
    kubelets = Kubelets(plane)
    plane.kubectl("create", "namespace", "stator")
    plane.kubectl("apply", "--kustomize", str(MANIFESTS))
    kubelets.run_until(lambda down: down == 0)

    # As for a change of the cluster secret, but while a pod stays down even after its replacement.
    kubelets.broken.add("stator-0")
    kubelets.run_until(lambda down: down == 1)
    kubelets.reset()
    plane.kubectl("rollout", "restart", "statefulset", "stator")
    kubelets.run_for(QUIET_SECONDS)
    check(not kubelets.replaced, "a change of the template stops no pod")

    roll = plane.spawn(str(MANIFESTS / "roll"), is_quiet=False)
    kubelets.run_until(lambda _: bool(kubelets.replaced))
    kubelets.run_for(QUIET_SECONDS)
    check(kubelets.replaced == ["stator-0"], "while stator-0 is not ready, no other pod is stopped")

    plane.refusal.write_text("stator-5 should not be stopped now: stator-0 has not caught up\n")
    kubelets.broken.clear()
    kubelets.run_for(QUIET_SECONDS)
    check(kubelets.replaced == ["stator-0"], "while safe-to-stop says no, no pod is stopped")

    plane.refusal.unlink()
    kubelets.run_until(lambda _: roll.poll() is not None)
    kubelets.step()
    check(roll.returncode == 0 and sorted(kubelets.replaced) == PODS, "then every pod is replaced once")
    check(kubelets.most_down == 1, "two pods were never down at once")

    # As with a wrong image: no container starts.
    kubelets.broken.update(PODS)
    plane.kubectl("delete", "pods", "--all")
    kubelets.reset()
    kubelets.run_until(lambda _: len(kubelets.replaced) == len(PODS))
    kubelets.reset()
    plane.kubectl("rollout", "restart", "statefulset", "stator")
    plane.spawn(str(MANIFESTS / "roll"))
    kubelets.run_until(lambda _: len(kubelets.replaced) >= len(PODS))
    check(sorted(kubelets.replaced) == PODS, "pods that have never started are all replaced")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as processes:
        main(ControlPlane(Path(temporary), processes))
