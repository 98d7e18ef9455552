#!/usr/bin/env python3
"""Measures three nodes whose clients keep far more puts in flight than the nodes can serve in time.

    cargo build --release
    benches/overload.py

Clients use the Redis protocol and values of 1 KiB. They don't back off: after a refusal, they send the next put at
once. The last row repeats the first, to show whether the cluster has recovered.
"""

import argparse
import os
import statistics
from datetime import date

from servers import ROOT, Cluster, Row, say, table

# The connections, and the puts in flight on each.
LOADS = [(64, 1), (900, 1), (900, 16), (900, 256), (64, 1)]


def measure(cluster: Cluster, connections: int, pipeline: int, seconds: int) -> dict[str, float]:
    load = ["--conns", str(connections), "--pipeline", str(pipeline)]
    result = cluster.bench("--mix", "put", "--key-prefix", "k", "--duration", f"{seconds}s", *load)
    errors = sum(result["errors"].values())
    return {
        "acknowledged a second": result["operations_per_second"],
        "failed, %": 100 * errors / (errors + result["put"]["operations"]),
        "p99, ms": result["put"]["p99_us"] / 1e3,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--stator", default=os.path.join(ROOT, "target/release/stator"), type=os.path.abspath)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=8)
    options = parser.parse_args()
    rounds = []
    with Cluster(options.stator, 3) as cluster:
        for number in range(options.rounds):
            say(f"round {number + 1} of {options.rounds}")
            rounds.append([measure(cluster, *load, options.seconds) for load in LOADS])
    rows: list[Row] = []
    for (connections, pipeline), *runs in zip(LOADS, *rounds, strict=True):
        medians = {name: statistics.median(run[name] for run in runs) for name in runs[0]}
        rows.append({"puts in flight": connections * pipeline, **medians})
    print(f"{date.today()}, medians of {options.rounds} rounds of {options.seconds} s\n")
    table(rows)


if __name__ == "__main__":
    main()
