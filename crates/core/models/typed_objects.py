#!/usr/bin/env python3
"""A random model of typed objects (docs/internals/rules.md, rule 24): one counter and one member of a set on three replicas.

    crates/core/models/typed_objects.py [RUNS]

Each increment is a bit of its own, so a total says which increments count, and how often. The rules must hold in every
run, and each broken rule must fail in some.
"""

import itertools
import random
import sys
from dataclasses import dataclass, field

BROKEN = ("no marker", "fold live runs", "every owner folds", "prune while folding", "retry is a new run",
          "remove takes all", "fold keeps a low stamp", "actor outlives its store")


@dataclass(frozen=True)
class Entry:
    dot: tuple[int, int]
    stamp: int
    kind: str  # node, client, folded, marker or member
    run: int = 0
    sequence: int = 0
    total: int = 0
    upto: int = 0
    steps: frozenset[tuple[int, int, int]] = frozenset()


@dataclass
class State:
    entries: frozenset[Entry] = frozenset()
    vector: dict[int, int] = field(default_factory=dict)

    def covers(self, entry: Entry) -> bool:
        return self.vector.get(entry.dot[0], 0) >= entry.dot[1]

    def merged(self, other: "State") -> "State":
        kept = {e for e in self.entries if e in other.entries or not other.covers(e)}
        kept |= {e for e in other.entries if not self.covers(e)}
        actors = self.vector.keys() | other.vector.keys()
        return State(frozenset(kept), {a: max(self.vector.get(a, 0), other.vector.get(a, 0)) for a in actors})

    def of(self, *kinds: str) -> set[Entry]:
        return {e for e in self.entries if e.kind in kinds}

    def floor(self) -> int:
        return max((e.upto for e in self.of("marker")), default=0)

    def counted(self, entries: set[Entry]) -> int:
        """Each run counts from its last cleared step to its last step."""
        total = 0
        for run in {e.run for e in entries}:
            last = max((e for e in entries if e.run == run), key=lambda e: e.sequence)
            steps = [(n, t) for marker in self.of("marker") for r, n, t in marker.steps if r == run]
            sequence, cleared = max(steps, default=(0, 0))
            if last.sequence > sequence and not (last.kind == "folded" and last.stamp <= self.floor()):
                total += last.total - cleared
        return total

    def value(self) -> int:
        return self.counted(self.of("node", "client", "folded"))


class World:
    def __init__(self, seed: int, broken: str) -> None:
        self.draw, self.broken, self.ids = random.Random(seed), broken, itertools.count(1)
        self.states = [State() for _ in range(3)]
        self.actors = [next(self.ids) for _ in range(3)]
        self.counters: dict[int, int] = {}
        self.flying: list[State] = []
        self.added = self.cleared = 0
        self.client = (next(self.ids), 0, 0)
        self.inserts: set[Entry] = set()
        self.removed: set[Entry] = set()

    def write(self, node: int, old: set[Entry], kind: str, stamp: int = 0, **rest: object) -> Entry:
        state, actor = self.states[node], self.actors[node]
        self.counters[actor] = self.counters.get(actor, 0) + 1
        # Clocks differ widely.
        stamp = stamp or max([self.draw.randrange(1000), *(e.stamp for e in state.entries)]) + 1
        new = Entry((actor, self.counters[actor]), stamp, kind, **rest)  # type: ignore[arg-type]
        self.states[node] = State(state.entries - old | {new}, {**state.vector, actor: new.dot[1]})
        self.flying.append(self.states[node])
        return new

    def bit(self) -> int:
        bit = 1 << 2 * next(self.ids)
        self.added += bit
        return bit

    def add(self, node: int) -> None:
        own = {e for e in self.states[node].of("node") if e.dot[0] == self.actors[node]}
        run, sequence, total = next(((e.run, e.sequence, e.total) for e in own), (next(self.ids), 0, 0))
        self.write(node, own, "node", run=run, sequence=sequence + 1, total=total + self.bit())

    def tally(self, node: int) -> None:
        run, sequence, total = self.client
        self.client = (run, sequence + 1, total + self.bit())
        self.retry(node)

    def retry(self, node: int) -> None:
        run, sequence, total = self.client
        if sequence:
            run = next(self.ids) if self.broken == "retry is a new run" else run
            old = {e for e in self.states[node].of("client") if e.run == run}
            self.write(node, old, "client", run=run, sequence=sequence, total=total)

    def clear(self, node: int) -> None:
        state = self.states[node]
        counts, markers = state.of("node", "client", "folded"), state.of("marker")
        self.cleared |= state.value()
        steps = {(e.run, e.sequence, e.total) for e in counts if self.broken != "no marker"}
        upto = max((e.stamp for e in state.entries), default=0)
        # What was folded is old, and goes by its stamp even if this replica lacks it.
        for entry in {e for other in self.states for e in other.of("folded") if e.stamp <= upto}:
            self.cleared |= entry.total
        self.write(node, counts | markers, "marker", upto=upto, steps=frozenset(steps.union(*(m.steps for m in markers))))

    def insert(self, node: int) -> None:
        self.removed |= self.states[node].of("member")
        self.inserts.add(self.write(node, self.states[node].of("member"), "member"))

    def remove(self, node: int) -> None:
        seen = self.states[node].of("member")
        self.removed |= seen
        for each in range(3) if self.broken == "remove takes all" else [node]:
            state = self.states[each]
            self.states[each] = State(state.entries - state.of("member"), state.vector)

    def deliver(self, node: int) -> None:
        self.states[node] = self.states[node].merged(self.draw.choice(self.flying + self.states))

    def lose_store(self, node: int) -> None:
        """What only this node had was not acknowledged, so it is passed on first."""
        self.states[node - 1] = self.states[node - 1].merged(self.states[node])
        self.states[node] = State()
        if self.broken != "actor outlives its store":
            self.actors[node] = next(self.ids)

    def heal(self) -> None:
        self.states = [self.states[0].merged(self.states[1]).merged(self.states[2])] * 3

    def collect(self, node: int) -> None:
        """A round: all have the same state, nothing older is accepted, and others write while the first owner folds."""
        self.heal()
        self.flying.clear()
        # The client's run has ended long ago.
        self.client = (next(self.ids), 0, 0)
        agreed, live = self.states[0], set(self.actors)
        if self.draw.random() < 0.5:
            self.draw.choice([self.add, self.clear])(1)
        counts = agreed.of("node", "client", "folded")
        old = {e for e in counts if e.kind != "node" or e.dot[0] not in live or self.broken == "fold live runs"}
        for folder in (0, 2) if self.broken == "every owner folds" else (0,):
            if total := agreed.counted(old):
                stamp = max(e.stamp for e in old)
                stamp = stamp if self.broken == "fold keeps a low stamp" else max(stamp, agreed.floor() + 1)
                self.write(folder, old, "folded", stamp, run=next(self.ids), sequence=1, total=total)
        after = self.states[0]
        needed = live | {e.dot[0] for e in (after if self.broken == "prune while folding" else agreed).entries}
        self.states[0] = State(after.entries, {a: n for a, n in after.vector.items() if a in needed})

    def holds(self) -> bool:
        steps = [self.add] * 4 + [self.deliver] * 6 + [self.tally, self.retry, self.clear, self.insert, self.remove,
                                                       self.lose_store, self.collect]
        for _ in range(60):
            self.draw.choice(steps)(self.draw.randrange(3))
        self.heal()
        state = self.states[0]
        return state.value() == self.added & ~self.cleared and state.of("member") == self.inserts - self.removed


def main() -> None:
    runs = int(sys.argv[1]) if len(sys.argv) > 1 else 5000
    failed = {broken: sum(not World(seed, broken).holds() for seed in range(runs)) for broken in ("", *BROKEN)}
    for broken, count in failed.items():
        print(f"{broken or 'the rules':26} {count} of {runs} runs fail")
    if failed.pop("") or not all(failed.values()):
        raise SystemExit(1)


if __name__ == "__main__":
    main()
