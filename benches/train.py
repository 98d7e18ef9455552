#!/usr/bin/env python3
"""Runs typical work on an instrumented binary, for `packaging/build`.

The compiler optimises code that never runs here for size, so this includes background work and a backup.
"""

import argparse
import os
import socket

from servers import Cluster, say

KEYS = ("--keys", "20000")
# The protocol, and further flags of `stator bench`.
LOADS = [
    ("resp", ()),
    ("resp", ("--conns", "16", "--pipeline", "16")),
    ("resp", ("--rate", "500")),
    ("resp", ("--dbnum", "16", "--keys", "2000")),
    ("http", ()),
    ("native", ("--keys", "2000")),
]
TYPED_COMMANDS = ["INCR n{0}", "HSET h{0} f{1} v", "HGETALL h{0}", "SADD s{0} m{1}", "ZADD z{0} {1} m{1}", "DEL k{1}"]


def send_typed_commands(port: int) -> None:
    with socket.create_connection(("127.0.0.1", port)) as connection, connection.makefile("rb") as replies:
        for member in range(20):
            lines = [command.format(key, member) for key in range(100) for command in TYPED_COMMANDS]
            connection.sendall("\r\n".join([*lines, "ECHO end", ""]).encode())
            while (reply := replies.readline()) != b"end\r\n":
                if not reply or reply.startswith(b"-"):
                    raise SystemExit(f"a command has failed: {reply!r}")


def train(cluster: Cluster, seconds: int) -> None:
    for number, (protocol, flags) in enumerate(LOADS):
        for mix in ("put", "get"):
            say(f"{len(cluster.peers)} nodes, {protocol}, {mix} {' '.join(flags)}")
            keys = ["--key-prefix", f"{mix}{number}", *(() if "--keys" in flags else KEYS)]
            timing = ["--warm-up", "0s", "--duration", f"{seconds}s"]
            cluster.bench("--mix", mix, *keys, *timing, *flags, protocol=protocol)
    send_typed_commands(cluster.resps[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stator", type=os.path.abspath)
    stator = parser.parse_args().stator
    # With five nodes, some requests are forwarded. With two shards, some change threads.
    for nodes, shards, seconds in [(3, 1, 3), (5, 2, 1)]:
        with Cluster(stator, nodes, "--shards", str(shards), "--request-timeout", "10s", one_shard=False) as cluster:
            train(cluster, seconds)
            if nodes == 5:
                cluster.cli("backup", f"{cluster.dir}/backup").check_returncode()
            # A process writes its profile when it exits.
            for process in cluster.processes:
                process.terminate()
            for process in cluster.processes:
                process.wait()


if __name__ == "__main__":
    main()
