"""The kinds of data that the soak test writes, each with a model of the values that it may have."""

import hashlib
import itertools
import random
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from cluster import SoakError
from redis import Redis, RedisError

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


class Checkouts(Workload):
    """All clients fill the same few maps, and check them out: a delete may remove only the items that it has read."""

    KEYS = tuple(f"cart{number}" for number in range(8))

    def __init__(self, bucket: str) -> None:
        super().__init__(bucket)
        self._added: set[str] = set()
        self._settled: set[str] = set()
        """The items of the last check. A newer one may return after its removal, if its insertion was retried."""
        self._read: set[str] = set()
        self._removed: set[str] = set()

    def step(self, db: stator.Client, rng: random.Random) -> None:
        key = rng.choice(self.KEYS)
        if rng.random() < 0.85:
            item = f"n{next(NUMBERS)}"
            db.map(self.bucket, key).set({item: 1})
            self._added.add(item)
        elif (cart := db.bucket(self.bucket).get(key)).value:
            self._read.update(cart.value)
            db.bucket(self.bucket).delete(key, context=cart.context)
            self._removed.update(cart.value)

    def check(self, db: stator.Client) -> int:
        items = {item for key in self.KEYS for item in db.map(self.bucket, key).get()}
        if lost := (self._added | self._settled) - self._read - items:
            raise SoakError(f"{self.bucket}: {lost} are gone, although no checkout has read them")
        if kept := self._settled & self._removed & items:
            raise SoakError(f"{self.bucket}: {kept} have outlived their checkout")
        self._settled = items
        for changes in (self._added, self._read, self._removed):
            changes.clear()
        return len(items)


class Pipelines(Workload):
    """Redis clients that rewrite their own keys. After an error they go on at the next node, and never look back."""

    KEY_COUNT = 8
    DEPTH = 32

    def __init__(self, nodes: Mapping[stator.Client, Sequence[Redis]]) -> None:
        super().__init__("redis.0")
        self._nodes = {db: itertools.cycle(connections) for db, connections in nodes.items()}
        self._current = {db: next(cycle) for db, cycle in self._nodes.items()}
        self._keys = {db: [f"n{next(NUMBERS)}" for _ in range(self.KEY_COUNT)] for db in nodes}
        self._possible: dict[str, set[int]] = {}

    def step(self, db: stator.Client, rng: random.Random) -> None:
        writes = [(rng.choice(self._keys[db]), next(NUMBERS)) for _ in range(self.DEPTH)]
        pipeline = self._current[db].pipeline(transaction=False)
        for key, number in writes:
            self._possible.setdefault(key, set()).add(number)
            pipeline.set(key, number)
        try:
            pipeline.execute()
        except RedisError as error:
            self._current[db] = next(self._nodes[db])
            raise stator.IndeterminateError(str(error)) from error
        self._possible.update((key, {number}) for key, number in writes)

    def check(self, db: stator.Client) -> int:
        for key, possible in self._possible.items():
            if (actual := db.bucket(self.bucket).get(key).value) not in possible:
                raise SoakError(f"{self.bucket}: {key} is {actual}, but must be one of {possible}")
            self._possible[key] = {actual}
        # Each node takes its turn, so that faults meet the clients.
        self._current = {db: next(cycle) for db, cycle in self._nodes.items()}
        return len(self._possible)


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


class Logins(Expiring):
    """Expiring keys that are renewed, perhaps on one side of a split, until somebody signs out."""

    RENEWED_TTL = 6 * TTL

    def __init__(self, bucket: str) -> None:
        super().__init__(bucket)
        self._busy: set[str] = set()
        self._settled: set[str] = set()
        """The keys of the last check, which every node has."""
        self._signed_out: set[str] = set()
        self._sign_outs_in_doubt: set[str] = set()

    def step(self, db: stator.Client, rng: random.Random) -> None:
        with self._mutex:
            idle = sorted(set(self._expiries) - self._busy - self._sign_outs_in_doubt)
            key = rng.choice(idle) if idle and rng.random() < 0.7 else ""
            self._busy.add(key)
        try:
            if not key:
                super().step(db, rng)
            elif key in self._settled and rng.random() < 0.2:
                self.sign_out(db, key)
            else:
                self.renew(db, key)
        finally:
            self._busy.discard(key)

    def sign_out(self, db: stator.Client, key: str) -> None:
        self._expiries[key] = 0, self._expiries[key][1]
        self._sign_outs_in_doubt.add(key)
        db.bucket(self.bucket).delete(key)
        self._signed_out.add(key)
        self._sign_outs_in_doubt.remove(key)

    def renew(self, db: stator.Client, key: str) -> None:
        earliest, latest = self._expiries[key]
        began = time.time()
        has_expired = latest + 1 < began
        try:
            is_renewed = db.bucket(self.bucket).expire(key, self.RENEWED_TTL)
        finally:
            if not has_expired:
                latest = time.time() + self.RENEWED_TTL
                self._expiries[key] = earliest, latest
        if is_renewed and has_expired:
            raise SoakError(f"{self.bucket}: {key} was renewed after its expiry")
        if is_renewed and key not in self._signed_out:
            self._expiries[key] = began + self.RENEWED_TTL, latest

    def check(self, db: stator.Client) -> int:
        self._expiries.update(dict.fromkeys(self._signed_out, (0, 0)))
        count = super().check(db)
        self._settled = set(self._expiries)
        self._signed_out.clear()
        self._sign_outs_in_doubt.clear()
        return count


def create(redis_nodes: Mapping[stator.Client, Sequence[Redis]]) -> list[Workload]:
    """Takes each region's client, with connections to the region's nodes."""
    db = next(iter(redis_nodes))
    for bucket in ("sessions", "profiles"):
        db.bucket(bucket).configure(conflicts="lww")
    db.bucket("tokens").configure(ttl=TTL)
    db.bucket("logins").configure(conflicts="lww", ttl=TTL)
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
        Checkouts("baskets"),
        Logins("logins"),
        Pipelines(redis_nodes),
    ]
