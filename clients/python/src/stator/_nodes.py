"""The nodes that a client knows, their health and time, and its budget for retries. Without I/O or a clock."""

import random
import threading
from collections.abc import Iterable
from dataclasses import dataclass

MIN_AVOIDANCE = 1.0
MAX_AVOIDANCE = 30.0
MAX_RETRY_TOKENS = 100.0
RETRY_TOKENS_PER_SECOND = 10.0
RETRY_TOKENS_PER_SUCCESS = 0.1

# The application may have seeded the global generator alike in all its processes.
RANDOM = random.SystemRandom()


@dataclass
class _Health:
    probe_at: float | None
    """None while the node gets its share of the requests."""
    avoidance: float = MIN_AVOIDANCE
    is_new: bool = False
    """Discovered, but it has never responded. It gets no requests, since its address may be unreachable from here."""
    clock_offset: float | None = None


class Nodes:
    """Requests are spread over the healthy members. A new or failed member must pass a probe first.

    An endpoint that isn't a member's own address, such as a load balancer, is used while no member is healthy.
    """

    def __init__(self, seeds: list[str], *, are_members: bool) -> None:
        self._seeds = RANDOM.sample(seeds, len(seeds))
        self._members = set(seeds if are_members else ())
        self._health = {seed: _Health(None) for seed in self._seeds}
        self._tokens = MAX_RETRY_TOKENS
        self._refilled_at = 0.0
        self._latest_clock_offset: float | None = None
        self._mutex = threading.Lock()

    def __len__(self) -> int:
        return sum(not health.is_new for health in self._health.copy().values())

    def after_fork(self) -> None:
        self._mutex = threading.Lock()

    def order(self) -> list[str]:
        """The nodes that may get requests, the best first."""
        with self._mutex:
            healthy = [node for node, health in self._health.items() if health.probe_at is None]
            members = [node for node in healthy if node in self._members]
            others = [node for node in healthy if node not in self._members]
            avoided = sorted((at, node) for node, health in self._health.items() if (at := health.probe_at) is not None)
            new = {node for node, health in self._health.items() if health.is_new}
        first = RANDOM.randrange(len(members) or 1)
        return members[first:] + members[:first] + others + [node for _, node in avoided if node not in new]

    def set_members(self, members: Iterable[str], now: float) -> None:
        with self._mutex:
            self._members = set(members)
            known = [*self._seeds, *RANDOM.sample(sorted(self._members), len(self._members))]
            self._health = {node: self._health.get(node) or _Health(now, is_new=True) for node in known}

    def is_seed(self, node: str) -> bool:
        return node in self._seeds

    def claim_probe(self, now: float, *, only_new: bool) -> str | None:
        """A node whose probe is due. It counts as failed until it passes, so that only one caller waits for it."""
        with self._mutex:
            # Without a healthy node, the request itself is the probe.
            only_new |= all(health.probe_at is not None for health in self._health.values())
            for node, health in self._health.items():
                if health.probe_at is not None and health.probe_at <= now and (health.is_new or not only_new):
                    self._avoid(health, now)
                    return node
        return None

    def require_probe(self, node: str) -> None:
        with self._mutex:
            if (health := self._health.get(node)) and health.probe_at is None:
                health.probe_at = 0.0

    def passed_probe(self, node: str, *, is_last_resort: bool) -> None:
        """Keeps the avoidance: a node that is cut off from its peers passes probes, and fails requests."""
        with self._mutex:
            if health := self._health.get(node):
                health.is_new = False
                if not is_last_resort:
                    health.probe_at = None

    def succeeded(self, node: str) -> None:
        with self._mutex:
            self._tokens = min(MAX_RETRY_TOKENS, self._tokens + RETRY_TOKENS_PER_SUCCESS)
            if health := self._health.get(node):
                self._health[node] = _Health(None, clock_offset=health.clock_offset)

    def failed(self, node: str, now: float) -> None:
        with self._mutex:
            # Concurrent failures count once.
            if (health := self._health.get(node)) and (health.probe_at is None or health.probe_at <= now):
                self._avoid(health, now)

    def set_clock_offset(self, node: str, offset: float) -> None:
        with self._mutex:
            self._latest_clock_offset = offset
            if health := self._health.get(node):
                health.clock_offset = offset

    def clock_offset(self, node: str) -> float | None:
        """The node's time minus the client's monotonic time. Another node's stands in until this one has sent it."""
        with self._mutex:
            health = self._health.get(node)
            return health.clock_offset if health and health.clock_offset is not None else self._latest_clock_offset

    def slowest_clock_offset(self) -> float | None:
        with self._mutex:
            offsets = [health.clock_offset for health in self._health.values() if health.clock_offset is not None]
        return min(offsets, default=None)

    def reserve_retry(self, now: float, max_wait: float) -> float | None:
        """The time until the budget allows a retry, or None if that is later than `max_wait`."""
        with self._mutex:
            refill = max(0.0, now - self._refilled_at) * RETRY_TOKENS_PER_SECOND
            self._tokens, self._refilled_at = min(MAX_RETRY_TOKENS, self._tokens + refill), max(now, self._refilled_at)
            wait = max(0.0, (1 - self._tokens) / RETRY_TOKENS_PER_SECOND)
            if wait > max_wait:
                return None
            self._tokens -= 1
            return wait

    @staticmethod
    def _avoid(health: _Health, now: float) -> None:
        health.probe_at = now + health.avoidance
        health.avoidance = min(MAX_AVOIDANCE, health.avoidance * 2)
