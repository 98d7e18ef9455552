"""Starts the clusters and Redis servers that benchmarks measure, puts load on them, and prints tables."""

import atexit
import json
import os
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any, Self

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

# A JSON document, or a row of a table by the names of its columns.
Row = dict[str, Any]


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def free_ports(count: int) -> list[int]:
    sockets = [socket.socket() for _ in range(count)]
    for each in sockets:
        each.bind(("127.0.0.1", 0))
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


def resident(pid: int) -> int:
    with open(f"/proc/{pid}/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("VmRSS")) * 1024


def cpu_seconds(pids: list[int]) -> float:
    """The processor time that these processes have used."""
    ticks = 0
    for pid in pids:
        with open(f"/proc/{pid}/stat") as stat:
            fields = stat.read().rsplit(")", 1)[1].split()
        ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


def on_disk(folder: str) -> int:
    """Blocks, since files may have holes."""
    files = (os.path.join(at, name) for at, _, names in os.walk(folder) for name in names)
    return sum(os.stat(file).st_blocks * 512 for file in files)


class Servers:
    """Processes that end with this program."""

    def __init__(self) -> None:
        self.dir = tempfile.mkdtemp(prefix="stator-performance-")
        self.processes: list[subprocess.Popen[bytes]] = []
        self.commands: list[tuple[str, list[str]]] = []
        # Also where a cluster does not form.
        atexit.register(self.stop)

    def start(self, name: str, command: list[str]) -> None:
        self.commands.append((name, command))
        self.processes.append(self.process(name, command))

    def process(self, name: str, command: list[str]) -> subprocess.Popen[bytes]:
        log = open(os.path.join(self.dir, name + ".log"), "ab")
        return subprocess.Popen(command, cwd=self.dir, stdout=log, stderr=log, env=self.env())

    def env(self) -> dict[str, str]:
        return dict(os.environ)

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def kill_and_start(self, place: int) -> None:
        self.processes[place].kill()
        self.processes[place].wait()
        self.processes[place] = self.process(*self.commands[place])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()
        shutil.rmtree(self.dir, ignore_errors=True)


class Cluster(Servers):
    """Nodes of Stator that have formed a cluster."""

    def __init__(self, stator: str, nodes: int, *more: str, one_shard: bool = True) -> None:
        super().__init__()
        self.stator = stator
        self.secret = subprocess.check_output([stator, "secret"], text=True).strip()
        ports = free_ports(3 * nodes)
        self.peers, self.https, self.resps = (ports[i::3] for i in range(3))
        for i in range(nodes):
            way_in = ["--init"] if i == 0 else ["--join", f"127.0.0.1:{self.peers[0]}"]
            where = [f"127.0.0.1:{port}" for port in (self.peers[i], self.https[i], self.resps[i])]
            self.start(f"n{i}", [stator, "serve", "--name", f"n{i}", "--data", f"d{i}", *way_in,
                                 "--peer", where[0], "--http", where[1], "--resp", where[2],
                                 *(["--shards", "1"] if one_shard else []), *more])
            if i == 0:
                self.until_ready(1)
        if nodes > 1:
            self.commit(nodes)
        self.until_ready(nodes)
        if self.cli("verify", "--timeout", "60s").returncode != 0:
            raise SystemExit("the cluster does not come to rest")

    def env(self) -> dict[str, str]:
        return {**super().env(), "STATOR_SECRET": self.secret}

    def endpoints(self) -> str:
        return ",".join(f"http://127.0.0.1:{port}" for port in self.https)

    def commit(self, nodes: int) -> None:
        until = time.time() + 60
        while time.time() < until:
            status = self.cli("cluster", "plan", "--json")
            if status.returncode == 0 and len(json.loads(status.stdout)["changes"]) == nodes - 1:
                version = str(json.loads(status.stdout)["version"])
                if self.cli("cluster", "commit", "--version", version).returncode == 0:
                    return
            time.sleep(0.2)
        raise SystemExit("the cluster did not form: " + status.stdout[:300] + status.stderr)

    def cli(self, *args: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.command(*args), env=self.env(), capture_output=True, text=True)

    def command(self, *args: str) -> list[str]:
        return [self.stator, *args, "--endpoint", self.endpoints().split(",")[0]]

    def until_ready(self, nodes: int) -> None:
        for port in self.https[:nodes]:
            url = f"http://127.0.0.1:{port}/readyz"
            until = time.time() + 60
            while subprocess.run(["curl", "-sf", url], stdout=subprocess.DEVNULL).returncode != 0:
                if time.time() > until:
                    raise SystemExit(f"{url} does not answer well")
                time.sleep(0.1)

    def bench(self, *args: str, protocol: str = "resp", timeout: int = 3600) -> Row:
        client = subprocess.check_output([self.stator, "secret", "--client"], env=self.env(), text=True)
        env = {**self.env(), "STATOR_CLIENT_KEY": client.strip()}
        addresses = ["--resp", ",".join(f"127.0.0.1:{port}" for port in self.resps)] if protocol == "resp" else []
        return run_bench(self.stator, [
            "--protocol", protocol, "--endpoint", self.endpoints(), *addresses, "--pid", ",".join(map(str, self.pids())), *args], env, timeout)


class Redis(Servers):
    """Redis servers: one that writes, and others that follow it, all of them syncing each write."""

    def __init__(self, stator: str, servers: int, *more: str) -> None:
        super().__init__()
        self.stator = stator
        self.ports = free_ports(servers)
        for i, port in enumerate(self.ports):
            os.mkdir(os.path.join(self.dir, f"d{i}"))
            follow = ["--replicaof", "127.0.0.1", str(self.ports[0])] if i else []
            self.start(f"r{i}", ["redis-server", "--port", str(port), "--dir", f"{self.dir}/d{i}", "--save", "",
                                 "--appendonly", "yes", "--appendfsync", "always", *follow, *more])
        time.sleep(3)

    def bench(self, *args: str, port: int | None = None) -> Row:
        return run_bench(self.stator, [
            "--target", "redis", "--resp", f"127.0.0.1:{port or self.ports[0]}",
            "--pid", ",".join(map(str, self.pids())), *args], self.env(), 3600)


def run_bench(stator: str, args: list[str], env: dict[str, str], timeout: int) -> Row:
    done = subprocess.run([stator, "bench", "--json", *args], env=env, capture_output=True, text=True, timeout=timeout)
    if done.returncode != 0:
        raise SystemExit(f"stator bench {' '.join(args)}: {done.stdout}{done.stderr}")
    found: Row = json.loads(done.stdout)
    if found["errors"]:
        say(f"  errors: {found['errors']}")
    return found


def figures(found: Row) -> Row:
    kind = next(name for name in ("put", "get") if found[name]["operations"])
    return {
        "cpu": found["server_cpu_us_per_operation"],
        "rate": found["operations_per_second"],
        "p50": found[kind]["p50_us"] / 1e3,
        "p99": found[kind]["p99_us"] / 1e3,
        "p99.9": found[kind]["p999_us"] / 1e3,
        "max": found[kind]["max_us"] / 1e3,
        "written": found["servers"].get("written_bytes_per_operation"),
        "syncs": found["servers"].get("syncs_per_operation"),
    }


def table(rows: list[Row]) -> None:
    names = list(rows[0])
    print("| " + " | ".join(names) + " |")
    print("|" + " --- |" * len(names))
    for row in rows:
        print("| " + " | ".join(text(row[name]) for name in names) + " |")
    sys.stdout.flush()


def text(value: object) -> str:
    if value is None:
        return "–"
    if isinstance(value, float):
        return f"{value:,.1f}" if abs(value) < 1000 else f"{value:,.0f}"
    return f"{value:,}" if isinstance(value, int) else str(value)


def median(all_figures: list[Row]) -> Row:
    known = {name: [each[name] for each in all_figures if each[name] is not None] for name in all_figures[0]}
    return {name: statistics.median(values) if values else None for name, values in known.items()}


def spread(all_figures: list[Row]) -> str:
    return ", ".join(text(each) for each in sorted(run["cpu"] for run in all_figures))
