"""One queue for each key that the client is updating."""

import threading
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Generic, TypeVar

from ._objects import BucketSteps

L = TypeVar("L")


def update_key(bucket: object, args: Sequence[object], kwargs: Mapping[str, object]) -> Hashable:
    """The bucket and key in a call of `update`."""
    assert isinstance(bucket, BucketSteps)
    return bucket.name, args[0] if args else kwargs.get("key")


@dataclass
class Queue(Generic[L]):
    lock: L
    length: int = 0
    completed: int = 0
    """Successful updates. If none completes for a whole timeout, the waiting ones go ahead together."""


class Queues(Generic[L]):
    def __init__(self, new_lock: Callable[[], L]) -> None:
        self._new_lock = new_lock
        self._queues: dict[Hashable, Queue[L]] = {}
        self._mutex = threading.Lock()

    @contextmanager
    def join(self, key: Hashable) -> Iterator[Queue[L]]:
        with self._mutex:
            queue = self._queues.setdefault(key, Queue(self._new_lock()))
            queue.length += 1
        try:
            yield queue
            queue.completed += 1
        finally:
            with self._mutex:
                queue.length -= 1
                if not queue.length:
                    del self._queues[key]
