"""Real nodes on loopback, and proxies that lose responses or parts of them."""

import contextlib
import functools
import json
import os
import random
import re
import select
import signal
import socket
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx

BINARY = os.environ["CLIENTS_BINARY"]
# No setting of the developer's own cluster may reach the tests.
for name in [name for name in os.environ if name.startswith("STATOR_")]:
    del os.environ[name]

# Below the ephemeral range, so that no connection takes the port of a killed node. Each worker has its own ports.
WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
WORKERS = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
PORTS = iter(range(random.randrange(20000, 30000) // WORKERS * WORKERS + WORKER, 32000, WORKERS))

TIMEOUT = 600
"""For everything that must succeed. No stall is that long, and a passing test doesn't wait for it."""


def free_address():
    for port in PORTS:
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return f"127.0.0.1:{port}"
    raise AssertionError("no free port")


def eventually(condition, seconds=180):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"still false after {seconds} s: {condition}"
        time.sleep(0.1)
    return result


class Node:
    def __init__(self, directory, name, *flags, scheme="http", network=None):
        self.name = name
        self.peer, http = free_address(), free_address()
        if network:
            flags += ("--advertise", network.link(self))
        self.url = f"{scheme}://{http}"
        self.log = directory / f"{name}.log"
        self.flags = ["--name", name, "--data", directory / name, "--peer", self.peer, "--http", http, "--resp", ""]
        self.flags += ["--disk-reserve", "1MiB", *flags]
        self.env = {}
        self.start()

    def start(self, shards=1):
        with self.log.open("a") as log:
            command = [BINARY, "serve", *self.flags, "--shards", str(shards)]
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def kill(self):
        self.process.kill()
        self.process.wait()

    @contextlib.contextmanager
    def frozen(self):
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def cli(self, *args, check=True):
        env = os.environ | {"STATOR_ENDPOINT": self.url} | self.env
        # The command line's own timeouts are short enough for a stall to exhaust them.
        for _ in range(3):
            result = subprocess.run([BINARY, *args], env=env, capture_output=True, text=True, timeout=TIMEOUT)
            if result.returncode == 0 or not check:
                return result.stdout.strip()
        raise AssertionError(result.stderr)

    def document(self, *args):
        assert self.process.poll() is None, self.log.read_text()
        return json.loads(self.cli(*args, "--json", check=False) or "{}")

    def await_members(self, count):
        def states():
            return [member["state"] for member in self.document("cluster", "status").get("members", [])]

        eventually(lambda: states() == ["up"] * count)
        eventually(lambda: self.cli("add", "strong.probes", "ready", check=False))


@contextlib.contextmanager
def cluster(directory, size, *flags, scheme="http", env=None, network=None):
    if size == 1:
        # The maximum: a write that is never repeated must not time out in the node.
        flags += ("--request-timeout", "10s")
    flags += ("--init", "--partitions", "8", "--replicas", str(size))
    nodes = [Node(directory, "n1", *flags, scheme=scheme, network=network)]
    try:
        first = nodes[0]
        first.env = env or {}
        first.await_members(1)
        for number in range(2, size + 1):
            nodes.append(Node(directory, f"n{number}", "--join", first.peer, network=network))
        if size > 1:
            eventually(lambda: len(first.document("cluster", "plan").get("changes", [])) == size - 1)
            version = eventually(lambda: first.document("cluster", "plan").get("version"))
            first.cli("cluster", "commit", "--version", str(version))
            eventually(lambda: all(is_settled(node) for node in nodes))
        for node in nodes:
            node.await_members(size)
        yield nodes
    finally:
        for node in nodes:
            node.kill()


def is_settled(node):
    status = node.document("cluster", "status")
    return status.get("ring_version", 0) > 1 and not status.get("transition")


class Network:
    """Carries the traffic between nodes, and can cut one off from its peers while clients still reach it."""

    def __init__(self):
        self.isolated = None
        self.listeners = []

    def link(self, node):
        address = free_address()
        self.listeners.append(socket.create_server(split(address)))
        threading.Thread(target=self.accept, args=[self.listeners[-1], node], daemon=True).start()
        return address

    @contextlib.contextmanager
    def cut_off(self, node):
        self.isolated = node
        try:
            yield
        finally:
            self.isolated = None

    def close(self):
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def accept(self, listener, node):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.forward, args=[*listener.accept(), node], daemon=True).start()

    def forward(self, client, address, node):
        @functools.cache
        def is_cut(isolated):
            return isolated is not None and (isolated is node or has_port(isolated.process.pid, address[1]))

        with contextlib.suppress(OSError), client, socket.create_connection(split(node.peer)) as server:
            other = {client: server, server: client}
            for end in other:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                for end in select.select([*other], [], [])[0]:
                    while is_cut(self.isolated):
                        time.sleep(0.05)
                    if not (data := end.recv(65536)):
                        return
                    other[end].sendall(data)


def split(address):
    host, _, port = address.rpartition(":")
    return host, int(port)


def has_port(pid, port):
    """Whether the process has a TCP socket with this local port. Linux only."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(OSError):
            if os.readlink(descriptor) in sockets:
                return True
    return False


class MockNode(ThreadingHTTPServer):
    """Calls `respond(handler)` for a status and a document, and records the requests. With None, it hangs up.

    `respond` may change the handler's `response_headers`.
    """

    request_queue_size = 256

    def __init__(self, respond):
        super().__init__(("127.0.0.1", 0), MockHandler)
        self.respond, self.requests = respond, []
        self.address = f"127.0.0.1:{self.server_port}"
        self.url = f"http://{self.address}"
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class MockHandler(BaseHTTPRequestHandler):
    def respond(self):
        self.body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.requests.append(self.path.partition("?")[0])
        self.response_headers = {"stator-request-id": "1"}
        if response := self.server.respond(self):
            body = json.dumps(response[1]).encode()
            self.send_response(response[0])
            for name, value in self.response_headers.items():
                self.send_header(name, value)
            self.send_header("content-length", len(body))
            self.send_header("connection", "close")
            self.end_headers()
            self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_DELETE = respond  # noqa: N815

    def log_message(self, *_):
        pass


class LossyProxy:
    """Forwards to a node, but cuts the connection instead of acknowledging the next `lose` writes."""

    def __init__(self, node):
        self.lose = 0
        self.statuses = []
        self.writers = set()
        self.stop_after_loss = False
        self.upstream = ("127.0.0.1", int(node.url.rpartition(":")[2]))
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def close(self):
        with contextlib.suppress(OSError):
            self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.forward, args=self.listener.accept()[:1], daemon=True).start()

    def forward(self, client):
        is_write = False

        def requests():
            nonlocal is_write
            with contextlib.suppress(OSError):
                while data := client.recv(65536):
                    if data.startswith((b"GET ", b"PUT ", b"POST ", b"DELETE ")):
                        is_write = not data.startswith(b"GET ")
                    self.writers.update(re.findall(rb'"writer": ?"([^"]+)"', data))
                    server.sendall(data)

        with contextlib.suppress(OSError), client, socket.create_connection(self.upstream) as server:
            threading.Thread(target=requests, daemon=True).start()
            while data := server.recv(65536):
                if data.startswith(b"HTTP/1.1 "):
                    self.statuses.append(int(data.split()[1]))
                if is_write and self.lose and self.statuses[-1] < 400:
                    self.lose -= 1
                    if self.stop_after_loss:
                        self.close()
                    break
                client.sendall(data)
            client.shutdown(socket.SHUT_RDWR)


class LineProxy(ThreadingHTTPServer):
    """Forwards requests without a body to a node, and cuts the next responses short.

    Each of `cuts` turns the lines of one response into those that are sent. `query` is added to each request.
    With `hides_cuts`, such a response ends properly. Without `passes_end_mark`, the node looks like an older one.
    """

    def __init__(self, node):
        super().__init__(("127.0.0.1", 0), LineHandler)
        self.node, self.cuts, self.query, self.requests = node, [], "", 0
        self.hides_cuts, self.passes_end_mark = False, True
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()


class LineHandler(BaseHTTPRequestHandler):
    def forward(self):
        proxy = self.server
        proxy.requests += 1
        url = proxy.node.url + self.path + proxy.query
        mark = "stator-end-mark"
        headers = {mark: self.headers[mark]} if proxy.passes_end_mark and mark in self.headers else {}
        response = httpx.request(self.command, url, headers=headers, timeout=TIMEOUT, trust_env=False)
        body, missing = response.content, 0
        if proxy.cuts:
            body, missing = b"".join(proxy.cuts.pop(0)(body.splitlines(keepends=True))), int(not proxy.hides_cuts)
        self.send_response(response.status_code)
        self.send_header("stator-request-id", response.headers["stator-request-id"])
        if mark in response.headers:
            self.send_header(mark, response.headers[mark])
        self.send_header("content-length", len(body) + missing)
        self.send_header("connection", "close")
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_DELETE = forward  # noqa: N815

    def log_message(self, *_):
        pass
