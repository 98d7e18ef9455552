"""The shop of the Dynamo paper: catalogue, carts, stock, orders and sales rank.

`examples/shop/run` runs it against the demo. docs/recipes.md explains its orders.
"""

import secrets
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime
from typing import Literal, TypedDict
from urllib.parse import quote

import stator


class Product(TypedDict):
    name: str
    cents: int


class Stock(TypedDict):
    supplied: int
    reserved: dict[str, int]
    """Units by order, so that a repeated order finds its own reservation."""


class Order(TypedDict):
    lines: dict[str, int]
    """As in the cart."""
    state: Literal["pending", "accepted", "rejected"]


NO_STOCK = Stock(supplied=0, reserved={})


class SoldOutError(Exception):
    pass


def new_order_id() -> str:
    """Ids sort by time. Create one with the checkout page, so that a second click repeats the same order."""
    return f"{datetime.now(UTC):%Y%m%dT%H%M%S.%f}-{secrets.token_hex(4)}"


def units_by_sku(lines: dict[str, int]) -> dict[str, int]:
    units: Counter[str] = Counter()
    for line, quantity in sorted(lines.items()):
        units[line.rpartition("#")[0]] += quantity
    return dict(units)


def orders_of(customer: str) -> str:
    """The prefix of a customer's orders. Without the escaping, "bob/" would also cover the customer "bob/x"."""
    return quote(customer, safe="") + "/"


def units_left(stock: Stock) -> int:
    return stock["supplied"] - sum(stock["reserved"].values())


class Shop:
    def __init__(self, db: stator.Client) -> None:
        self._db = db
        self._products: stator.Bucket[Product] = db.bucket("shop-products")
        self._stock: stator.Bucket[Stock] = db.bucket("strong.shop-stock")
        self._orders: stator.Bucket[Order] = db.bucket("strong.shop-orders")
        self._sales = db.sorted_set("shop-sales", "all-time")

    # The catalogue has one editor, so the last write wins.

    def publish(self, products: dict[str, Product]) -> None:
        self._products.configure(conflicts="lww")
        self._products.put_many(products, contexts={})

    def catalogue(self, category: str) -> dict[str, Product]:
        listed = self._products.entries(prefix=f"{category}/")
        return {item.key: product for item in listed if (product := item.entry.value)}

    # A cart is a map, so it takes writes on both sides of a network partition.

    def add_to_cart(self, customer: str, sku: str, quantity: int = 1) -> None:
        """Each addition is a line of its own. A shared count that changes during the order would stay whole."""
        if quantity < 1:
            raise ValueError("the quantity must be at least 1")
        self._db.map("shop-carts", customer).set({f"{sku}#{secrets.token_hex(8)}": quantity})

    def cart(self, customer: str) -> dict[str, int]:
        return units_by_sku(self._lines(customer))

    def _lines(self, customer: str) -> dict[str, int]:
        fields = self._db.map("shop-carts", customer).get()
        return {line: quantity for line, quantity in fields.items() if isinstance(quantity, int)}

    # Stock must never go below zero, which needs a strong key.

    def stock(self, sku: str) -> Stock:
        return self._stock.get(sku).value or NO_STOCK

    def supply(self, sku: str, total: int) -> None:
        """Raises the number of units ever supplied to `total`. Unlike an increment, that is safe to repeat."""

        def raise_total(stock: Stock | None) -> Stock:
            stock = stock or NO_STOCK
            return Stock(supplied=max(stock["supplied"], total), reserved=stock["reserved"])

        self._stock.update(sku, raise_total)

    def _reserve(self, sku: str, order_key: str, quantity: int) -> None:
        def reserve(stock: Stock | None) -> Stock:
            stock = stock or NO_STOCK
            if order_key not in stock["reserved"] and units_left(stock) < quantity:
                raise SoldOutError(sku)
            return Stock(supplied=stock["supplied"], reserved=stock["reserved"] | {order_key: quantity})

        self._stock.update(sku, reserve)

    def _release(self, sku: str, order_key: str) -> None:
        def release(stock: Stock | None) -> Stock:
            stock = stock or NO_STOCK
            others = {key: units for key, units in stock["reserved"].items() if key != order_key}
            return Stock(supplied=stock["supplied"], reserved=others)

        self._stock.update(sku, release)

    # An order changes several keys without a transaction, so each of its steps is safe to repeat.

    def order(self, customer: str, order_id: str) -> Order:
        """Orders the cart. After a `StatorError`, call it again with the same id: it continues where it stopped."""
        key = orders_of(customer) + order_id
        while (entry := self._orders.get(key)).value is None or entry.value["state"] == "pending":
            # If a second click is ahead of this one, the loop reads its result.
            with suppress(stator.ConditionFailedError):
                if entry.value is None:
                    self._orders.put(key, Order(lines=self._lines(customer), state="pending"), if_version=0)
                else:
                    self._decide(key, entry.value["lines"], entry.version)
        if entry.value["state"] == "accepted":
            self._db.map("shop-carts", customer).remove(*entry.value["lines"])
        else:
            for sku in units_by_sku(entry.value["lines"]):
                self._release(sku, key)
        return entry.value

    def _decide(self, key: str, lines: dict[str, int], version: int) -> None:
        items = units_by_sku(lines)
        order = Order(lines=lines, state="accepted" if items else "rejected")
        try:
            for sku, quantity in items.items():
                self._reserve(sku, key, quantity)
        except SoldOutError:
            order["state"] = "rejected"
        self._orders.put(key, order, if_version=version)
        # Only one caller gets here. So a sale may be missing from the rank, but never counts twice.
        if order["state"] == "accepted":
            for sku, quantity in items.items():
                with suppress(stator.StatorError):
                    self._sales.add(sku, quantity)

    def history(self, customer: str, limit: int = 10) -> dict[str, Order]:
        """The newest orders first, by their ids."""
        listed = self._orders.entries(prefix=orders_of(customer), descending=True, limit=limit)
        return {item.key.partition("/")[2]: order for item in listed if (order := item.entry.value)}

    # The sales rank is a sorted set, whose increments merge.

    def best_sellers(self, limit: int = 10) -> list[tuple[str, float]]:
        return self._sales.by_score(descending=True, limit=limit).members

    def sales_rank(self, sku: str) -> int | None:
        rank = self._sales.rank(sku, descending=True)
        return None if rank is None else rank + 1


def main() -> None:
    with stator.Client() as db:
        shop = Shop(db)
        shop.publish(
            {
                "books/dynamo": Product(name="Dynamo, annotated", cents=2400),
                "books/paxos": Product(name="Paxos for the impatient", cents=1900),
                "mugs/ring": Product(name="A mug with a ring", cents=900),
            }
        )
        for sku, product in shop.catalogue("books").items():
            print(f"catalogue: {sku} is {product['name']!r}, for {product['cents'] / 100:.2f}")
        for sku, units in {"books/dynamo": 5, "books/paxos": 50, "mugs/ring": 50}.items():
            shop.supply(sku, sum(shop.stock(sku)["reserved"].values()) + units)

        shop.add_to_cart("ann", "books/paxos")
        shop.add_to_cart("ann", "mugs/ring", 2)
        print("Ann's cart:", shop.cart("ann"))
        order_id = new_order_id()
        with ThreadPoolExecutor() as pool:
            clicks = pool.map(shop.order, ["ann"] * 2, [order_id] * 2)
            print("she clicks twice:", [order["state"] for order in clicks])
        print("mugs left of 50:", units_left(shop.stock("mugs/ring")))

        def buy_the_book(customer: str) -> Order:
            shop.add_to_cart(customer, "books/dynamo")
            return shop.order(customer, new_order_id())

        with ThreadPoolExecutor(12) as pool:
            orders = pool.map(buy_the_book, [f"guest-{secrets.token_hex(4)}" for _ in range(12)])
            print("of 12 guests, with 5 books in stock, served:", sum(order["state"] == "accepted" for order in orders))

        shop.add_to_cart("ann", "mugs/ring")
        shop.order("ann", new_order_id())
        for order_id, order in shop.history("ann", limit=2).items():
            print(f"Ann's order {order_id}: {units_by_sku(order['lines'])}, {order['state']}")
        print("best sellers:", shop.best_sellers())
        print("sales rank of the mug:", shop.sales_rank("mugs/ring"))


if __name__ == "__main__":
    try:
        main()
    except stator.UnavailableError as error:
        raise SystemExit(f"{error}\nStart a cluster first: cargo run -- demo") from None
