"""The kinds of data that the soak test writes, each with a model of the values that it may have."""

import hashlib
import itertools
import random
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from cluster import SoakError

import stator

TTL = 20
# Every write has a value of its own, and every insertion a new name.
NUMBERS = itertools.count(1)


class Workload(ABC):
    def __init__(self, bucket: str) -> None:
        self.bucket = bucket
        self._mutex = threading.Lock()

    @abstractmethod
    def step(self, db: stator.Client, rng: random.Random) -> None:
        """Sends a request. Clients in all regions call this at once."""

    @abstractmethod
    def check(self, db: stator.Client) -> int:
        """Compares the converged data with the model, and returns the number of values.

        Writes in doubt are then decided, so a second check must find the same values.
        """


class Table(Workload):
    """Named values that are inserted, overwritten and removed.

    A name is written at most once between checks, so its value doesn't depend on how concurrent writes merge.
    """

    size = 300

    def __init__(self, bucket: str) -> None:
        super().__init__(bucket)
        self._possible: dict[str, set[object]] = {}
        self._unwritten: list[str] = []
        self._count = 0

    @abstractmethod
    def write(self, db: stator.Client, name: str, number: int) -> None: ...

    @abstractmethod
    def remove(self, db: stator.Client, name: str) -> None: ...

    @abstractmethod
    def read(self, db: stator.Client) -> Mapping[str, object]: ...

    def value_of(self, number: int) -> object:
        return number

    def step(self, db: stator.Client, rng: random.Random) -> None:
        with self._mutex:
            number = next(NUMBERS)
            is_new = self._count < self.size or not self._unwritten
            name = f"n{number}" if is_new else self._unwritten.pop(rng.randrange(len(self._unwritten)))
            is_removal = not is_new and (self._count > self.size or rng.random() < 0.5)
            self._count += is_new - is_removal
        new = None if is_removal else self.value_of(number)
        try:
            if is_removal:
                self.remove(db, name)
            else:
                self.write(db, name, number)
        except stator.IndeterminateError:
            self._possible.setdefault(name, {None}).add(new)
            raise
        self._possible[name] = {new}

    def check(self, db: stator.Client) -> int:
        actual = self.read(db)
        for name in actual.keys() | self._possible.keys():
            if actual.get(name) not in (possible := self._possible.get(name, {None})):
                raise SoakError(f"{self.bucket}: {name} is {actual.get(name)}, but must be one of {possible}")
        self._possible = {name: {value} for name, value in actual.items()}
        self._unwritten, self._count = list(actual), len(actual)
        return len(actual)


class Objects(Table):
    """Plain or strong keys. One value in eight is large."""

    @staticmethod
    def encode(number: int) -> bytes:
        head = number.to_bytes(8)
        return head + hashlib.shake_128(head).digest(200 if number % 8 else 200_000)

    def decode(self, entry: stator.Entry[bytes]) -> object:
        numbers = [int.from_bytes(value[:8]) for value in entry.values]
        is_intact = len(numbers) == 1 and entry.values == [self.encode(numbers[0])]
        return numbers[0] if is_intact else f"damaged or in conflict: {numbers}"

    def write(self, db: stator.Client, name: str, number: int) -> None:
        db.bucket(self.bucket, codec=stator.BYTES).put(name, self.encode(number))

    def remove(self, db: stator.Client, name: str) -> None:
        db.bucket(self.bucket).delete(name)

    def read(self, db: stator.Client) -> Mapping[str, object]:
        return {item.key: self.decode(item.entry) for item in db.bucket(self.bucket, codec=stator.BYTES).entries()}


class FollowedObjects(Objects):
    """Each client reads them from its own copy, which the change feed maintains."""

    def __init__(self, bucket: str) -> None:
        super().__init__(bucket)
        self._copies: dict[stator.Client, tuple[str, dict[str, object]]] = {}

    def read(self, db: stator.Client) -> Mapping[str, object]:
        position, copy = self._copies.pop(db, ("", {}))
        try:
            for event in db.bucket(self.bucket, codec=stator.BYTES).changes(since=position, follow=False):
                match event:
                    case stator.Put(key, entry):
                        copy[key] = self.decode(entry)
                    case stator.Delete(key):
                        copy.pop(key, None)
                    case stator.Position():
                        position = event.position
        except stator.PositionExpiredError:
            return self.read(db)
        self._copies[db] = position, copy
        return copy


class Members(Table):
    def value_of(self, number: int) -> object:
        return True

    def write(self, db: stator.Client, name: str, number: int) -> None:
        db.set(self.bucket, "set").add(name)

    def remove(self, db: stator.Client, name: str) -> None:
        db.set(self.bucket, "set").remove(name)

    def read(self, db: stator.Client) -> Mapping[str, object]:
        return dict.fromkeys(db.set(self.bucket, "set").get(), True)


class Fields(Table):
    def write(self, db: stator.Client, name: str, number: int) -> None:
        db.map(self.bucket, "map").set({name: number})

    def remove(self, db: stator.Client, name: str) -> None:
        db.map(self.bucket, "map").remove(name)

    def read(self, db: stator.Client) -> Mapping[str, object]:
        return db.map(self.bucket, "map").get()


class Scores(Table):
    def write(self, db: stator.Client, name: str, number: int) -> None:
        db.sorted_set(self.bucket, "board").set({name: number})

    def remove(self, db: stator.Client, name: str) -> None:
        db.sorted_set(self.bucket, "board").remove(name)

    def read(self, db: stator.Client) -> Mapping[str, object]:
        return dict(db.sorted_set(self.bucket, "board").by_score(limit=4096).members)


class Carts(Table):
    """All clients update the same few keys, and merge their siblings. A cart maps each item to its latest change."""

    size = 100
    KEYS = ("ann", "bob", "cy")

    @staticmethod
    def merge(carts: list[dict[str, int]]) -> dict[str, int]:
        return dict(sorted((item for cart in carts for item in cart.items()), key=lambda item: abs(item[1])))

    def write(self, db: stator.Client, name: str, number: int) -> None:
        key = self.KEYS[int(name[1:]) % len(self.KEYS)]
        db.bucket(self.bucket, merge=self.merge).update(key, lambda cart: (cart or {}) | {name: number})

    def remove(self, db: stator.Client, name: str) -> None:
        self.write(db, name, -next(NUMBERS))

    def read(self, db: stator.Client) -> Mapping[str, object]:
        carts = db.bucket(self.bucket, merge=self.merge)
        items: dict[str, int] = {}
        for key in self.KEYS:
            # No sibling can appear now, so the records of removals can go.
            items |= carts.update(key, lambda cart: {name: at for name, at in (cart or {}).items() if at > 0})
        return items


class Counter(Workload):
    def __init__(self, bucket: str) -> None:
        super().__init__(bucket)
        self._total = self._in_doubt = 0

    @contextmanager
    def counted(self) -> Iterator[None]:
        try:
            yield
        except stator.IndeterminateError:
            with self._mutex:
                self._in_doubt += 1
            raise
        with self._mutex:
            self._total += 1

    def step(self, db: stator.Client, rng: random.Random) -> None:
        with self.counted():
            db.counter(self.bucket, "total").add(1)

    def check(self, db: stator.Client) -> int:
        total = int(db.counter(self.bucket, "total").get())
        if not self._total <= total <= self._total + self._in_doubt:
            raise SoakError(f"{self.bucket}: {total} after {self._total} increments, and {self._in_doubt} in doubt")
        self._total, self._in_doubt = total, 0
        return 1


class StrongCounter(Counter):
    """Counts by compare-and-set, which loses increments unless the key is linearizable."""

    def step(self, db: stator.Client, rng: random.Random) -> None:
        with self.counted():
            db.bucket(self.bucket).update("total", lambda total: (total or 0) + 1)


class Expiring(Workload):
    """Plain values and sets, which must last for their time to live and no longer."""

    def __init__(self, bucket: str) -> None:
        super().__init__(bucket)
        self._expiries: dict[str, tuple[float, float]] = {}
        """The earliest and the latest time at which each key may be gone."""

    def step(self, db: stator.Client, rng: random.Random) -> None:
        key, ttl, began, earliest = f"n{next(NUMBERS)}", TTL, time.time(), 0.0
        try:
            if rng.random() < 0.5:
                db.set(self.bucket, key).add("a", "b")
            else:
                db.bucket(self.bucket).put(key, 1, context="", ttl=(ttl := rng.randint(1, 6 * TTL)))
            earliest = began + ttl
        finally:
            self._expiries[key] = earliest, time.time() + ttl

    def check(self, db: stator.Client) -> int:
        began, keys, ended = time.time(), {item.key for item in db.bucket(self.bucket).keys()}, time.time()  # noqa: SIM118
        for key in keys | self._expiries.keys():
            earliest, latest = self._expiries.get(key, (0, 0))
            if key in keys and latest + 1 < began:
                raise SoakError(f"{self.bucket}: {key} has outlived its expiry")
            if key not in keys and ended < earliest - 1:
                raise SoakError(f"{self.bucket}: {key} is gone {earliest - ended:.0f} s before its expiry")
        count, self._expiries = len(self._expiries), {key: self._expiries[key] for key in keys}
        return count


def create(db: stator.Client) -> list[Workload]:
    for bucket in ("sessions", "profiles"):
        db.bucket(bucket).configure(conflicts="lww")
    db.bucket("tokens").configure(ttl=TTL)
    return [
        Objects("sessions"),
        Objects("strong.stock"),
        FollowedObjects("orders"),
        Carts("carts"),
        Members("followers"),
        Fields("profiles"),
        Scores("ranks"),
        Counter("likes"),
        StrongCounter("strong.tickets"),
        Expiring("tokens"),
    ]
