"""The example shop, in a calm cluster and under faults."""

import contextlib
import itertools
import os
import random
import runpy
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

import stator
from nodes import TIMEOUT, Network, cluster, eventually

PROGRAM = Path(__file__).parents[2] / "examples/shop/shop.py"
example = SimpleNamespace(**runpy.run_path(str(PROGRAM)))


def test_the_tour_can_be_repeated(node):
    # A stall must not exhaust the default timeout.
    prelude = f"import runpy, stator; stator._transport.DEFAULT_TIMEOUT = {TIMEOUT}"
    command = [sys.executable, "-c", f"{prelude}; runpy.run_path({str(PROGRAM)!r}, run_name='__main__')"]
    for run in (1, 2):
        output = subprocess.check_output(command, env=os.environ | {"STATOR_ENDPOINT": node.url}, text=True)
        assert "she clicks twice: ['accepted', 'accepted']\nmugs left of 50: 48\n" in output
        assert "served: 5\n" in output
        assert output.index("{'mugs/ring': 1}, accepted") < output.index("'mugs/ring': 2}, accepted")
        assert f"[('books/dynamo', {5.0 * run}), ('mugs/ring', {3.0 * run}), ('books/paxos', {1.0 * run})]" in output


def test_two_orders_of_one_cart_leave_later_items_alone(node, name):
    shop = example.Shop(db := stator.Client(node.url, timeout=TIMEOUT))
    shop.supply(name, 2)
    shop.add_to_cart(name, name)
    # Another tab has read the same cart, and is about to decide its order.
    late = {"lines": db.map("shop-carts", name).get(), "state": "pending"}
    db.bucket("strong.shop-orders").put(f"{name}/late", late)
    # The tour shares this node, and checks its sales rank.
    shop._sales = db.sorted_set(name, "sales")
    assert [shop.order(name, order_id)["state"] for order_id in ("first", "late")] == ["accepted"] * 2
    shop.add_to_cart(name, name)
    assert shop.cart(name) == {name: 1}


@pytest.mark.skipif(sys.platform != "linux", reason="finds the ends of connections in /proc")
def test_nothing_is_oversold_or_lost_under_faults(tmp_path):
    stop, orders, carts, errors = threading.Event(), {}, {}, []
    supplied = {"scarce": 0, "plenty": 1_000_000}

    def order(shop, customer, order_id):
        while True:
            try:
                return shop.order(customer, order_id)
            except (stator.UnavailableError, stator.IndeterminateError, stator.ConditionFailedError) as error:
                errors.append(error)

    def buy(index):
        # Two processes of the shop get each order at the same time.
        shops, choices = [example.Shop(stator.Client(urls, timeout=4)) for _ in range(2)], random.Random(index)
        for number in itertools.count():
            if stop.wait(0.1):
                return
            customer, order_id = f"{index}-{number}", example.new_order_id()
            carts[customer] = {}
            for sku in choices.choice([["plenty"], ["plenty", "scarce"], ["scarce"]]):
                try:
                    shops[0].add_to_cart(customer, sku, quantity := choices.randint(2, 3))
                    carts[customer][sku] = quantity
                except (stator.UnavailableError, stator.IndeterminateError) as error:
                    errors.append(error)
            with ThreadPoolExecutor(2) as pool:
                first, second = pool.map(order, shops, [customer] * 2, [order_id] * 2)
            assert first == second
            orders[customer] = {order_id: first}

    def sell_some():
        supplied["scarce"] += 5
        shop.supply("scarce", supplied["scarce"])
        before = len(orders)
        eventually(lambda: len(orders) > before + 12 or any(buyer.done() for buyer in buyers))
        assert example.units_left(shop.stock("scarce")) >= 0

    @contextlib.contextmanager
    def killed(node):
        node.kill()
        yield
        node.start()

    with contextlib.closing(Network()) as network, cluster(tmp_path, 3, network=network) as nodes:
        urls = [node.url for node in nodes]
        # This node stays up, so that the long timeout is never used.
        db = stator.Client(urls[2], discover=False, timeout=TIMEOUT)
        shop = example.Shop(db)
        shop.supply("plenty", supplied["plenty"])
        with ThreadPoolExecutor(4) as pool:
            try:
                buyers = [pool.submit(buy, index) for index in range(4)]
                sell_some()
                for fault in (killed(nodes[0]), nodes[1].frozen(), network.cut_off(nodes[0])):
                    with fault:
                        sell_some()
                    for node in nodes:
                        node.await_members(3)
            finally:
                stop.set()
        for buyer in buyers:
            buyer.result()

        sold = Counter()
        for customer, placed in orders.items():
            assert shop.history(customer) == placed
            (found,) = placed.values()
            bought = Counter(example.units_by_sku(found["lines"]) if found["state"] == "accepted" else {})
            sold += bought
            in_cart = Counter(example.units_by_sku(db.bucket("shop-carts", r=3).get(customer).value or {}))
            assert bought + in_cart >= Counter(carts[customer]), customer
        ranked = dict(shop.best_sellers())
        for sku, total in supplied.items():
            assert ranked.get(sku, 0) <= sold[sku] == sum(shop.stock(sku)["reserved"].values()) <= total
        states = Counter(found["state"] for placed in orders.values() for found in placed.values())
        assert states["accepted"] and states["rejected"]
        print(f"\n{dict(states)}; sold {dict(sold)} of {supplied}; ranked {ranked}; {len(errors)} failed calls")
