"""Stores whose reads involve a quorum: three servers of each, and a client from its usual Python library."""

import asyncio
import hashlib
import os
import secrets
import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import aiohttp
import grpc
import pymongo
import redis.asyncio
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from pymongo.read_concern import ReadConcern
from servers import Cluster, Servers, free_ports
from strong import Etcd


@dataclass(frozen=True)
class Client:
    """Both requests take the number of a server first, and raise an exception if they fail."""

    put: Callable[[int, str, bytes], Awaitable[object]]
    # Returns a response that contains the value.
    get: Callable[[int, str], Awaitable[bytes]]


def until_success(attempt: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while True:
        try:
            attempt()
            return
        except (subprocess.CalledProcessError, pymongo.errors.PyMongoError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


class Garage(Servers):
    """Three replicas in LMDB, which syncs each write."""

    def __init__(self) -> None:
        super().__init__()
        ports = free_ports(6)
        self.ports = ports[:3]
        secret = secrets.token_hex(32)
        for place, peer_port in enumerate(ports[3:]):
            with open(f"{self.dir}/g{place}.toml", "w") as file:
                file.write(f"""
                    metadata_dir = "{self.dir}/meta{place}"
                    data_dir = "{self.dir}/data{place}"
                    db_engine = "lmdb"
                    metadata_fsync = true
                    replication_factor = 3
                    rpc_bind_addr = "127.0.0.1:{peer_port}"
                    rpc_public_addr = "127.0.0.1:{peer_port}"
                    rpc_secret = "{secret}"
                    [s3_api]
                    s3_region = "garage"
                    [k2v_api]
                    api_bind_addr = "127.0.0.1:{self.ports[place]}"
                """)
            self.start(f"g{place}", ["garage", "--config", f"g{place}.toml", "server"])
        for place in range(3):
            self.join(place)
        self.cli(0, "layout", "apply", "--version", "1")
        self.credentials = Credentials("GK" + secrets.token_hex(12), secrets.token_hex(32))
        key = self.credentials.access_key
        until_success(lambda: self.cli(0, "key", "import", "--yes", key, self.credentials.secret_key))
        self.cli(0, "bucket", "create", "bench")
        self.cli(0, "bucket", "allow", "--read", "--write", "bench", "--key", key)
        time.sleep(2)

    def env(self) -> dict[str, str]:
        # By default, it logs each request.
        return {**super().env(), "RUST_LOG": "warn"}

    def cli(self, place: int, *args: str) -> str:
        command = ["garage", "--config", f"g{place}.toml", *args]
        return subprocess.run(command, cwd=self.dir, capture_output=True, text=True, check=True).stdout.strip()

    def join(self, place: int) -> None:
        until_success(lambda: self.cli(place, "status"))
        address = self.cli(place, "node", "id", "--quiet")
        if place:
            self.cli(0, "node", "connect", address)
        until_success(lambda: self.cli(0, "layout", "assign", "-z", f"z{place}", "-c", "10G", address[:16]))


class MongoDb(Servers):
    """A replica set of three."""

    def __init__(self) -> None:
        super().__init__()
        self.ports = free_ports(3)
        self.hosts = [f"127.0.0.1:{port}" for port in self.ports]
        for place, port in enumerate(self.ports):
            os.mkdir(f"{self.dir}/m{place}")
            address = ["--bind_ip", "127.0.0.1", "--port", str(port), "--nounixsocket"]
            # By default, it logs each request that takes over 100 ms.
            logging = ["--quiet", "--slowms", "60000"]
            self.start(f"m{place}", ["mongod", "--replSet", "bench", "--dbpath", f"m{place}", *address, *logging])
        members = [{"_id": place, "host": host} for place, host in enumerate(self.hosts)]
        with pymongo.MongoClient[Any](self.hosts[0], directConnection=True) as first:
            until_success(lambda: first.admin.command("replSetInitiate", {"_id": "bench", "members": members}))


@asynccontextmanager
async def resp_client(cluster: Cluster, database: int) -> AsyncIterator[Client]:
    nodes = [redis.asyncio.Redis(host="127.0.0.1", port=port, db=database) for port in cluster.resps]

    async def get(node: int, key: str) -> bytes:
        value = await nodes[node].get(key)
        return value if isinstance(value, bytes) else b""

    yield Client(lambda node, key, value: nodes[node].set(key, value), get)
    await asyncio.gather(*(node.aclose() for node in nodes))


@asynccontextmanager
async def http_client(
    url: Callable[[int, str], str], sign: Callable[[str, str, bytes], dict[str, str]]
) -> AsyncIterator[Client]:
    async with aiohttp.ClientSession(raise_for_status=True) as session:

        async def request(method: str, target: str, body: bytes) -> bytes:
            headers = {"accept": "application/octet-stream", **sign(method, target, body)}
            async with session.request(method, target, data=body or None, headers=headers) as response:
                return await response.read()

        yield Client(
            lambda node, key, value: request("PUT", url(node, key), value),
            lambda node, key: request("GET", url(node, key), b""),
        )


@asynccontextmanager
async def stator_http_client(cluster: Cluster) -> AsyncIterator[Client]:
    def url(node: int, key: str) -> str:
        return f"http://127.0.0.1:{cluster.https[node]}/v1/kv/bench/{key}"

    async with http_client(url, lambda *_: {}) as client:
        yield client


@asynccontextmanager
async def garage_client(garage: Garage) -> AsyncIterator[Client]:
    signer = SigV4Auth(garage.credentials, "k2v", "garage")

    def url(node: int, key: str) -> str:
        return f"http://127.0.0.1:{garage.ports[node]}/bench/{key}?sort_key=0"

    def sign(method: str, target: str, body: bytes) -> dict[str, str]:
        request = AWSRequest(method, target, {"x-amz-content-sha256": hashlib.sha256(body).hexdigest()})
        signer.add_auth(request)
        return dict(request.headers.items())

    async with http_client(url, sign) as client:
        yield client


def protobuf_field(number: int, value: bytes) -> bytes:
    """A length-delimited field. This spares etcd's generated code, which needs an old version of protobuf."""
    assert len(value) < 1 << 14
    high, low = divmod(len(value), 128)
    length = [low | 0x80, high] if high else [low]
    return bytes([number << 3 | 2, *length]) + value


@asynccontextmanager
async def etcd_client(etcd: Etcd) -> AsyncIterator[Client]:
    options = [("grpc.enable_http_proxy", 0)]
    channels = [grpc.aio.insecure_channel(f"127.0.0.1:{port}", options) for port in etcd.ports]

    serializer: Callable[[bytes], bytes] = bytes

    def method(name: str) -> list[Callable[[bytes], Awaitable[bytes]]]:
        return [channel.unary_unary(f"/etcdserverpb.KV/{name}", serializer, serializer) for channel in channels]

    puts = method("Put")
    ranges = method("Range")
    yield Client(
        lambda node, key, value: puts[node](protobuf_field(1, key.encode()) + protobuf_field(2, value)),
        lambda node, key: ranges[node](protobuf_field(1, key.encode())),
    )
    await asyncio.gather(*(channel.close(None) for channel in channels))


@asynccontextmanager
async def mongodb_client(mongodb: MongoDb) -> AsyncIterator[Client]:
    async with pymongo.AsyncMongoClient[Any](mongodb.hosts, replicaSet="bench", w="majority", journal=True) as client:
        values = client.bench.get_collection("values", read_concern=ReadConcern("linearizable"))

        async def get(_node: int, key: str) -> bytes:
            document = await values.find_one({"_id": key})
            return bytes(document["value"]) if document else b""

        yield Client(lambda _node, key, value: values.insert_one({"_id": key, "value": value}), get)
