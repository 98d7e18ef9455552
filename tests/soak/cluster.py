"""Real nodes with TLS, each in a network namespace. This process is their router, so it can cut any link."""

import json
import os
import shutil
import signal
import socket
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

TIMEOUT = 300
# Small caches and a short retention reach their limits early, so that further growth is a leak.
SETTINGS = ["--shards", "2", "--cache-bytes", "8MiB", "--change-retention", "5m", "--scrub-interval", "20m"]


class SoakError(Exception):
    """The cluster has broken a promise."""


def wait_until(description: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise SoakError(f"waited {TIMEOUT} s until {description}")
        time.sleep(0.2)


def ip(*commands: str, prefix: Sequence[str] = ()) -> None:
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def become_router() -> None:
    if os.getpid() != 1:
        raise SystemExit("this would change the machine's network: start it with tests/soak/run")
    ip("link set lo up")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")


def add_host(name: str, subnet: str) -> list[str]:
    """Creates a namespace with the address SUBNET.2, and returns the prefix that runs a command there."""
    holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
    namespace = f"/proc/{holder.pid}/ns/net"
    wait_until("the namespace exists", lambda: not os.path.samefile(namespace, "/proc/self/ns/net"))
    prefix = ["nsenter", f"--net={namespace}"]
    ip(f"link add {name} up type veth peer name eth0 netns {holder.pid}", f"address add {subnet}.1/24 dev {name}")
    ip("link set lo up", "link set eth0 up", f"address add {subnet}.2/24 dev eth0", prefix=prefix)
    ip(f"route add default via {subnet}.1", prefix=prefix)
    return prefix


class Node:
    def __init__(self, cluster: "Cluster", name: str, region: str, flags: Sequence[str]) -> None:
        subnet = f"10.77.{len(socket.if_nameindex())}"
        self.name, self.region, self.address = name, region, f"{subnet}.2"
        self.url = f"https://{self.address}:7411"
        self.data, self.log = cluster.directory / name, cluster.directory / f"{name}.log"
        self._cluster = cluster
        cluster.command("cert", self.address)
        settings = {
            "name": name,
            "data": name,
            "region": region,
            "peer": f"{self.address}:7410",
            "http": f"{self.address}:7411",
            "resp": f"{self.address}:7412",
            "tls": "required",
            "tls-cert": f"stator-tls/{self.address}.pem",
            "tls-key": f"stator-tls/{self.address}-key.pem",
            "tls-ca": cluster.cacert,
        }
        self._command = [*add_host(name, subnet), cluster.binary, "serve", *SETTINGS, *flags]
        self._command += [f"--{setting}={value}" for setting, value in settings.items()]
        self.start()

    def start(self) -> None:
        directory, env = self._cluster.directory, self._cluster.env
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self._command, cwd=directory, env=env, stdout=log, stderr=log)

    def check_running(self) -> None:
        if self.process.poll() is not None or "panicked" in self.log.read_text(errors="replace"):
            raise SoakError(f"{self.name} has crashed: see {self.log}")

    def get(self, path: str, token: str = "") -> str:
        request = urllib.request.Request(self.url + path, headers={"authorization": f"Bearer {token}"} if token else {})
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self._cluster.cacert))
        with urllib.request.build_opener(tls, urllib.request.ProxyHandler({})).open(request, timeout=30) as response:
            return str(response.read(), "utf-8")

    def is_ready(self) -> bool:
        self.check_running()
        try:
            self.get("/readyz?strict=true")
        except OSError:
            return False
        return True

    def requires_sign_in(self) -> bool:
        try:
            self.get("/v1/members")
        except urllib.error.HTTPError as error:
            return error.code == 401
        return False

    @contextmanager
    def stopped(self, by: signal.Signals) -> Iterator[None]:
        self.check_running()
        self.process.send_signal(by)
        if self.process.wait(TIMEOUT) not in (0, -signal.SIGKILL):
            raise SoakError(f"{self.name} has failed to stop: see {self.log}")
        yield
        self.start()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        self.process.send_signal(signal.SIGSTOP)
        yield
        self.process.send_signal(signal.SIGCONT)

    @contextmanager
    def wiped(self) -> Iterator[None]:
        with self.stopped(signal.SIGKILL):
            shutil.rmtree(self.data / "store")
        yield


class Cluster:
    def __init__(self, binary: str, directory: Path, region_sizes: dict[str, int]) -> None:
        directory.mkdir()
        self.binary, self.directory, self.cacert = binary, directory, str(directory / "stator-tls/ca.pem")
        self.nodes: list[Node] = []
        self.env = {"PATH": os.environ["PATH"]}
        self.env["STATOR_SECRET"] = self.command("secret")
        for region, size in region_sizes.items():
            for number in range(1, size + 1):
                flags = ["--join", f"{self.nodes[0].address}:7410"] if self.nodes else ["--init", "--partitions=32"]
                self.nodes.append(Node(self, f"{region}{number}", region, flags))
                wait_until("the first node is ready", self.nodes[0].is_ready)
        if len(self.nodes) > 1:
            self.commit(len(self.nodes) - 1)
        self.converge()

    def command(self, *args: str) -> str:
        """Runs `stator` as the operator, and returns its output."""
        env = self.env
        if self.nodes:
            env = env | {"STATOR_ENDPOINT": self.nodes[0].url, "STATOR_CACERT": self.cacert, "STATOR_USER": "operator"}
        command = [self.binary, *args]
        result = subprocess.run(
            command, cwd=self.directory, env=env, capture_output=True, text=True, timeout=3 * TIMEOUT
        )
        if result.returncode:
            raise SoakError(f"stator {' '.join(args)} has failed: {result.stdout}{result.stderr}")
        return result.stdout.strip()

    def commit(self, change_count: int) -> None:
        plan = ("cluster", "plan", "--json")
        wait_until("the changes are staged", lambda: len(json.loads(self.command(*plan))["changes"]) == change_count)
        self.command("cluster", "commit", "--version", str(json.loads(self.command(*plan))["version"]))

    def converge(self) -> None:
        for node in self.nodes:
            wait_until(f"{node.name} is ready", node.is_ready)
        self.command("verify", f"--timeout={TIMEOUT}s")

    def region(self, name: str) -> list[Node]:
        return [node for node in self.nodes if node.region == name]

    @contextmanager
    def split(self, side: Sequence[Node]) -> Iterator[None]:
        """Drops the packets between these nodes and the others. Clients still reach all."""
        pairs = [(a, b) for a in self.nodes for b in self.nodes if (a in side) != (b in side)]
        rules = [f"from {a.address} to {b.address} blackhole" for a, b in pairs]
        ip(*(f"rule add {rule}" for rule in rules))
        yield
        ip(*(f"rule del {rule}" for rule in rules))

    @contextmanager
    def reweighed(self, node: Node, weight: int) -> Iterator[None]:
        self.command("cluster", "weight", node.name, str(weight))
        self.commit(1)
        yield
