"""Behaviour that only the TypeScript client has. Each test is a program that uses the installed package."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

import stator
from adapters import WORK
from nodes import TIMEOUT

APP = WORK / "app"
PRELUDE = f"""
import assert from "node:assert/strict";
import {{ once }} from "node:events";
import http from "node:http";
import * as stator from "stator-client";

const {{ BUCKET: name }} = process.env;
const connect = (options) => new stator.Client({{ timeoutMs: {TIMEOUT * 1000}, ...options }});
const db = connect();

/** A server in place of a node, and a client of it. */
async function mock(respond, {{ host = "127.0.0.1", ...options }} = {{}}) {{
  const server = http.createServer({{ keepAliveTimeout: 0 }}, (request, response) => {{
    response.setHeader("stator-request-id", "1");
    respond(request, response);
  }});
  server.on("connection", (socket) => socket.unref());
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return connect({{ endpoints: `${{host}}:${{server.address().port}}`, discover: false, ...options }});
}}

/** The timers that are set from now on, until they fire or are cleared. */
function trackTimers() {{
  const [pending, set, clear] = [new Map(), setTimeout, clearTimeout];
  globalThis.setTimeout = (callback, ms, ...args) => {{
    const fire = () => (clearTimeout(timer), callback(...args));
    const timer = set(fire, ms);
    pending.set(timer, {{ ms, fire }});
    return timer;
  }};
  globalThis.clearTimeout = (timer) => (pending.delete(timer), clear(timer));
  return pending;
}}
"""


@pytest.fixture
def run(node, name):
    def run(program):
        env = os.environ | {"STATOR_ENDPOINT": node.url, "BUCKET": name}
        command = ["node", "--input-type=module"]
        subprocess.run(command, input=PRELUDE + program, text=True, cwd=APP, env=env, check=True, timeout=TIMEOUT)

    return run


def test_import_and_require_share_their_classes(run):
    run("""
        import { createRequire } from "node:module";
        import { RefusedError } from "stator-client";
        const required = createRequire(`${process.cwd()}/`)("stator-client");
        for (const item in required) assert.equal(stator[item], required[item]);
        await assert.rejects(new required.Client({ timeoutMs: 600_000 }).bucket(name, { r: 9 }).get("k"), RefusedError);
    """)


@pytest.mark.parametrize(("module", "resolution"), [("commonjs", "node10"), ("node16", "node16")])
def test_commonjs_type_checks_and_runs(module, resolution):
    program = APP / f"{module}.cts"
    program.write_text("""
        import { Client, type Counter } from "stator-client";
        const likes: Counter = new Client().counter("likes", "post");
        export const add: () => Promise<number> = () => likes.add();
    """)
    compile_program(program, module, resolution)
    # Before 20.19, Node.js can't require an ES module.
    env = os.environ | {"NODE_OPTIONS": "--no-experimental-require-module"} if can_require_modules() else None
    subprocess.run(["node", program.with_suffix(".cjs")], check=True, env=env, timeout=TIMEOUT)


def compile_program(program, module, resolution):
    tools = WORK / "typescript/node_modules"
    flags = ["--strict", "--target", "es2022", "--lib", "es2022", "--types", "node", "--typeRoots", tools / "@types"]
    flags += ["--module", module, "--moduleResolution", resolution, "--skipLibCheck"]
    subprocess.run([tools / ".bin/tsc", *flags, program], check=True, cwd=APP)


def test_a_program_for_the_released_types_compiles():
    compile_program(shutil.copy(Path(__file__).with_name("released.mts"), APP), "node16", "node16")


def can_require_modules():
    return subprocess.check_output(["node", "--print", "process.features.require_module"], text=True).strip() == "true"


def test_the_package_is_complete():
    package = APP / "node_modules/stator-client"
    exports = json.loads((package / "package.json").read_text())["exports"]["."]
    for file in ("README.md", "LICENSE-APACHE", "LICENSE-MIT", *exports.values()):
        assert (package / file).stat().st_size > 100


def test_json_keeps_numbers_and_names(run):
    run(r"""
        const [values, texts] = [db.bucket(name), db.bucket(name, { codec: stator.TEXT })];
        const stored = String.raw`{"id":-1234567890123456789,"__proto__":{"a":[9007199254740993,1e400,1e-400]},` +
          String.raw`"rate":0.12345678901234567890123,"text":"\"12345678901234567890\\","half":"\ud83d","n":`;
        await texts.put("key", `${stored}1}`);
        const value = await values.update("key", (value) => ({ ...value, n: 2 }));
        assert.equal((await texts.get("key")).value, `${stored}2}`);
        assert.equal(value.id, -1234567890123456789n);
        assert.ok(value.rate instanceof stator.PreciseNumber && value.rate * 1 === 0.12345678901234568);
        const numbers = [2 ** 53 - 1, 2 ** 60, 2n ** 60n, 1e300, 0.1 + 0.2, 5e-324, null];
        await values.put("key", numbers);
        assert.deepEqual((await values.get("key")).value, numbers);
        await texts.put("key", "[1.50000000000000000000, 0.00000000000000000000, 1000000000000000.0e-015]");
        assert.deepEqual((await values.get("key")).value, [1.5, 0, 1]);
    """)


def test_json_refuses_what_it_would_lose(run):
    run(r"""
        const bucket = db.bucket(name);
        const point = new (class { x = 1; move = () => this.x++; })();
        const usual = { at: new Date(0), gone: undefined, bytes: Buffer.of(1), twice: [point, point], box: Object(1) };
        await bucket.put("key", usual);
        const cycle = [];
        cycle.push(cycle);
        const opaque = [new Set([1]), new Map(), Uint8Array.of(1), Promise.resolve(), /a/, new Error("a"), Symbol()];
        for (const value of [NaN, -Infinity, [() => 1], [undefined], Array(1), new Date(NaN), cycle, ...opaque]) {
          await assert.rejects(bucket.put("key", { value }), TypeError);
        }
        await assert.rejects(bucket.putMany({ key: 1, other: NaN }), TypeError);
        assert.deepEqual((await bucket.get("key")).value, JSON.parse(JSON.stringify(usual)));
    """)


def test_lone_surrogates_are_refused(run):
    run(r"""
        for (const write of [
          (text) => db.bucket(name).put(text, 1),
          (text) => db.bucket(name).putMany({ [text]: 1 }),
          (text) => db.bucket(name, { codec: stator.TEXT }).put("text", text),
          (text) => db.set(name, "set").add(`base64:${text}`),
          (text) => db.map(name, "map").set({ field: text }),
          (text) => db.sortedSet(name, "scores").set({ [text]: 1 }),
        ]) {
          await assert.rejects(write("\ud83d"), { name: "TypeError", message: /lone surrogate/ });
          await write("\ud83d\uded2");
        }
    """)


def test_bytes_that_are_not_utf8_are_kept(run, node, name):
    db, names = stator.Client(node.url, timeout=TIMEOUT), ["a\udcfe", "a\udcff\U0001f4a9", "\udce2\udc82"]
    db.bucket(name).put_many(dict.fromkeys(names, 1))
    db.map(f"{name}-maps", "from").set(dict(zip(names, names, strict=True)))
    run(r"""
        const [bucket, keys] = [db.bucket(name), []];
        for await (const { key } of bucket.keys()) keys.push(key);
        assert.deepEqual(keys, ["a\udcfe", "a\udcff\u{1f4a9}", "\udce2\udc82"]);
        await bucket.delete(keys[0]);
        await bucket.deleteMany([keys[1]]);
        await db.map(`${name}-maps`, "to").set(await db.map(`${name}-maps`, "from").get());
        await assert.rejects(bucket.put("\udcc3\udca9", 1), { name: "TypeError", message: /other characters/ });
    """)
    assert [listed.key for listed in db.bucket(name).keys()] == names[2:]  # noqa: SIM118
    assert db.map(f"{name}-maps", "to").get() == dict(zip(names, names, strict=True))


def test_a_map_keeps_a_field_or_refuses_it(run):
    run(r"""
        const map = db.exactMap(name, "map");
        const rate = new stator.PreciseNumber("1.123456789012345678");
        const tooPrecise = new stator.PreciseNumber("1.0000000000000000001");
        const kept = { ["__proto__"]: { ["__proto__"]: "a" }, id: 2n ** 62n + 1n, rate, tiny: 1e-18 };
        await map.set({ ...kept, tags: new Set(["b", "a"]), large: 2 ** 60, list: ["\uffff", "\u{10000}"] });
        for (const id of [new Date(), NaN, Infinity, null, undefined, [1], Buffer.of(1), tooPrecise]) {
          await assert.rejects(map.set({ id }), TypeError);
        }
        const expected = { ...kept, tags: ["a", "b"], large: 2n ** 60n, list: ["\uffff", "\u{10000}"] };
        assert.deepEqual(await map.get(), expected);
        assert.deepEqual((await map.page()).members, expected);
        assert.equal(await db.map(name, "other").add("__proto__", 2), 2);
        for (const ann of [NaN, 2n ** 60n + 1n]) await assert.rejects(db.sortedSet(name, "z").set({ ann }), TypeError);
    """)


def test_only_exact_reads_return_integers_that_no_number_holds(run):
    run("""
        const map = db.map(name, "map");
        async function changed(options) {
          const events = db.bucket(name).changes({ members: true, ...options });
          for await (const { members } of events) if (members) return members;
        }
        await map.set({ exact: 2 ** 60, shortest: 1152921504606847000n });
        assert.deepEqual(await map.get(), { exact: 2 ** 60, shortest: 2 ** 60 });
        const id = 2n ** 60n + 1n;
        await map.set({ user: { id } });
        for (const read of [() => map.get(), () => map.page(), () => map.field("user"), changed]) {
          await assert.rejects(read(), { name: "PrecisionError", total: `${id}` });
        }
        assert.deepEqual((await changed({ exact: true })).user, { id });
    """)


def test_a_fraction_in_a_map_is_read_as_the_nearest_number(run):
    run("""
        const map = db.map(name, "map");
        const expected = { total: 1 / 3 + 10 };
        await map.set({ total: 1 / 3 });
        assert.equal(await map.add("total", 10), expected.total);
        assert.deepEqual(await map.get(), expected);
        assert.deepEqual((await map.page()).members, expected);
        assert.equal(await map.field("total"), expected.total);
        const changed = [];
        for await (const { members } of db.bucket(name).changes({ members: true, follow: false })) {
          if (members) changed.push(members);
        }
        assert.deepEqual(changed.at(-1), expected);
        assert.equal((await db.exactMap(name, "map").field("total")).text, "10.3333333333333333");
    """)


def test_an_object_in_a_map_loses_its_functions(run):
    run("""
        await db.map(name, "map").set({ point: { x: 1, move() {} } });
        assert.deepEqual(await db.map(name, "map").get(), { point: { x: 1 } });
    """)


def test_a_codec_for_typed_values_updates_a_set(run):
    run("""
        const codec = { ...stator.TEXT, contentType: "application/vnd.stator+json; charset=utf-8" };
        await db.set(name, "key").add("a");
        await db.bucket(name, { codec }).update("key", () => '["b"]');
        assert.deepEqual(await db.set(name, "key").get(), new Set(["b"]));
    """)


def test_large_totals_are_never_rounded(run):
    run("""
        for (const bucket of [name, `strong.${name}`]) {
          const [counter, map, large] = [db.counter(bucket, "counter"), db.exactMap(bucket, "map"), 2n ** 60n + 1n];
          assert.deepEqual([await counter.add(large), await map.add("field", large)], [large, large]);
          const error = { name: "PrecisionError", total: `${large + 1n}` };
          await assert.rejects(counter.add(1), error);
          await assert.rejects(map.add("field", 1), error);
          await assert.rejects(counter.get(), error);
          await assert.rejects(counter.add(2 ** 60), TypeError);
          assert.deepEqual([await counter.getBigInt(), await map.field("field")], [large + 1n, large + 1n]);
        }
    """)


def test_times_to_live_are_rounded_up(run):
    run("""
        const sent = [];
        const client = await mock((request, response) => {
          sent.push(request.headers["stator-ttl"] ?? /renew=(.*)/.exec(request.url)?.[1]);
          response.end();
        });
        const bucket = client.bucket(`strong.${name}`);
        await bucket.put("key", 1, { ttl: 0.1 });
        await bucket.put("key", 1, { ttlMs: 1001 });
        await client.counter(name, "key").expire({ ttlMs: 3000 });
        await client.lock(bucket.name, "key", { ttlMs: 86_399_001 });
        await assert.rejects(bucket.put("key", 1, { ttl: 1, ttlMs: 1 }), TypeError);
        await assert.rejects(bucket.put("key", 1, { ttl: NaN }), TypeError);
        assert.deepEqual(sent, ["1", "2", "3", "86400"]);
    """)


def test_a_cursor_may_exceed_the_default_limit_of_headers(run):
    run("""
        performance.now = ((now) => () => (now += 30_000))(0); // Gives up after a few attempts.
        const board = connect({ discover: false }).sortedSet(name, "board");
        await board.set({ ["a".repeat(13_000)]: 1, b: 2 });
        const { next } = await board.byScore({ limit: 1 });
        assert.deepEqual((await board.byScore({ after: next })).members, [["b", 2]]);
    """)


def test_a_socket_is_not_used_after_a_long_pause(run):
    run("""
        let now = 0;
        Date.now = () => now; // No timer fires, as when the event loop is blocked.
        const sockets = [];
        const client = await mock((request, response) => (sockets.push(request.socket), response.end("{}")));
        const write = () => client.map(`strong.${name}`, "map").add("field");
        await Promise.all([write(), write()]);
        const before = sockets.splice(0);
        now += 20_001;
        await write();
        assert.ok(sockets.length === 1 && !before.includes(sockets[0]));
    """)


def test_the_timeout_starts_after_the_first_lookup(run):
    run("""
        import dns from "node:dns";
        let [now, requests] = [0, 0];
        const client = await mock((_, reply) => reply.writeHead(requests++ ? 200 : 503).end("1"), { host: "a.test" });
        performance.now = () => now;
        dns.lookup = (_host, _options, answer) => {
          now = 1e9;
          // Nothing listens at the first address.
          setImmediate(answer, null, [{ address: "::1", family: 6 }, { address: "127.0.0.1", family: 4 }]);
        };
        assert.equal((await client.bucket(name).get("key")).value, 1);
    """)


def test_a_slow_lookup_leaves_the_last_known_addresses_in_use(run):
    run("""
        import dns from "node:dns";
        import { subscribe } from "node:diagnostics_channel";
        const client = await mock((_, reply) => reply.setHeader("connection", "close").end("1"), { host: "a.test" });
        const [lookups, dialled] = [[], []];
        let now = 0;
        Date.now = () => (now += 1000);
        dns.lookup = (_host, _options, answer) => {
          if (lookups.push(answer) === 1) setImmediate(answer, null, [{ address: "127.0.0.1", family: 4 }]);
        };
        for (let count = 0; count < 3; count++) assert.equal((await client.bucket(name).get("key")).value, 1);
        assert.equal(lookups.length, 2);
        lookups[1](null, [{ address: "::1", family: 6 }, { address: "127.0.0.1", family: 4 }]);
        subscribe("net.client.socket", ({ socket }) => socket.on("lookup", (_, address) => dialled.push(address)));
        await client.bucket(name).get("key");
        assert.equal(dialled[0], "::1");
    """)


def test_progress_of_an_upload_renews_its_timeout(run):
    run("""
        const timers = trackTimers();
        let [received, renewals] = [0, 0];
        const client = await mock((request, response) => {
          for (const timer of timers.keys()) timer.refresh = () => renewals++;
          request.on("data", (chunk) => (received += chunk.length)).on("end", () => response.end());
        });
        await client.bucket(name, { codec: stator.BYTES }).put("key", new Uint8Array(50_000_001), { context: "" });
        assert.ok(received === 50_000_001 && renewals > 0);
    """)


def test_a_batch_that_is_closed_midway_names_its_keys(run):
    run("""
        const client = await mock((request, response) => {
          response.end(JSON.stringify({ results: Array(500).fill({ status: 204 }) }));
        });
        const values = new Map(Array.from({ length: 501 }, (_, key) => [`${key}`, 1]));
        const parse = JSON.parse;
        JSON.parse = (text) => (text.includes("results") && client.close(), parse(text));
        const error = await client.bucket(name).putMany(values, { contexts: {} }).catch((error) => error);
        assert.deepEqual([...error.errors.keys()], ["500"]);
    """)


def test_a_batch_works_if_a_proxy_drops_the_accept_header(run):
    run("""
        let requests = 0;
        const client = await mock((request, response) => {
          assert.ok(++requests <= 2);
          const options = { method: "POST", headers: { "content-type": "application/json" }, agent: false };
          request.pipe(http.request(process.env.STATOR_ENDPOINT + request.url, options, (body) => body.pipe(response)));
        });
        await client.bucket(name).putMany({ a: 1, b: 2 }, { contexts: {} });
        const entries = await client.bucket(name).getMany(["a", "b"]);
        assert.deepEqual([entries.get("a").value, entries.get("b").value], [1, 2]);
    """)


def test_bytes_and_negative_zero_are_kept(run):
    run("""
        const [photos, buffer] = [db.bucket(name, { codec: stator.BYTES }), Buffer.from("a")];
        const put = photos.put("bytes", buffer);
        buffer.fill("b");
        await put;
        assert.equal(String((await photos.get("bytes")).value), "a");
        await db.bucket(name).put("zero", -0);
        assert.equal((await db.bucket(name).get("zero")).value, -0);
    """)


def test_an_update_within_an_update_goes_ahead_after_a_timeout(run):
    run("""
        const [timers, bucket] = [trackTimers(), db.bucket(name)];
        await bucket.update("key", async () => {
          const inner = bucket.update("key", () => "inner");
          assert.equal(timers.size, 1);
          for (const { fire } of [...timers.values()]) fire();
          return inner;
        });
        await assert.rejects(bucket.update("key", () => assert.fail()));
        assert.equal(await bucket.update("key", (value) => value), "inner");
        assert.equal(timers.size, 0);
    """)


def test_a_cancelled_wait_leaves_the_lock_free(run):
    run("""
        import { subscribe } from "node:diagnostics_channel";
        const [bucket, options] = [`strong.${name}`, { ttl: 3600, waitMs: Infinity }];
        let controller;
        subscribe("http.client.request.start", ({ request }) => request.method === "PUT" && controller?.abort("stop"));
        async function cancelInFlight() {
          controller = new AbortController();
          const waiting = db.withLock(bucket, "lock", { ...options, signal: controller.signal }, assert.fail);
          await assert.rejects(waiting, (reason) => reason === "stop");
        }
        await cancelInFlight();
        const holder = await db.lock(bucket, "lock", { ttl: 3600 });
        await cancelInFlight();
        await holder.release();
    """)


def test_closing_leaves_no_timers_or_sockets(run):
    run("""
        import { subscribe } from "node:diagnostics_channel";
        const [timers, sockets, bucket] = [trackTimers(), [], db.bucket(name)];
        subscribe("net.client.socket", ({ socket }) => sockets.push(socket));
        await db.lock(`strong.${name}`, "lock", { ttl: 3600 });
        const feed = bucket.changes();
        while (!(await feed.next()).value.caughtUp);
        await new Promise((started) => bucket.update("key", () => new Promise(() => started())));
        const results = Promise.allSettled([
          bucket.update("key", () => 1),
          db.lock(`strong.${name}`, "lock", { waitMs: Infinity }),
          (async () => { for await (const _ of feed); })(),
          ...Array.from({ length: 100 }, () => bucket.get("key")),
        ]);
        db.close();
        await new Promise(setImmediate);
        assert.ok(sockets.length > 0 && sockets.every((socket) => socket.destroyed));
        // The rest are those of requests, which end with their sockets.
        assert.ok([...timers.values()].every(({ ms }) => ms !== 1_200_000));
        for (const { reason } of await results) assert.ok(reason instanceof stator.ClosedError, reason);
        assert.equal(timers.size, 0);
    """)


def test_the_results_of_a_batch_may_exceed_the_longest_string(run):
    run("""
        const [bucket, keys, value] = [db.bucket(name), [..."abcdefgh"], "x".repeat(100_000)];
        await bucket.putMany(new Map(keys.map((key) => [key, value])));
        // The real limit is 512 MiB.
        const parse = JSON.parse;
        JSON.parse = (text) => (text.length > 200_000 ? process.exit(1) : parse(text));
        assert.equal((await bucket.getMany(keys)).get("h").value, value);
        await bucket.deleteMany(keys);
        assert.equal((await bucket.get("h")).value, undefined);
    """)


def test_the_to_json_of_bigints_applies_only_to_json_values(run):
    run("""
        BigInt.prototype.toJSON = function () { return this.toString(); };
        await db.bucket(name).put("key", { id: 42n });
        assert.deepEqual((await db.bucket(name).get("key")).value, { id: "42" });
        for (const bucket of [name, `strong.${name}`]) {
          const map = db.map(bucket, "map");
          await map.set({ small: 1n, large: 2 ** 60 });
          assert.deepEqual([await db.counter(bucket, "counter").add(2), await map.add("small", 2n)], [2, 3n]);
          assert.deepEqual(await map.get(), { small: 3, large: 2 ** 60 });
        }
    """)


def test_the_to_json_of_bigints_changes_no_stored_number(run):
    run("""
        BigInt.prototype.toJSON = function () { return this.toString(); };
        const [texts, id] = [db.bucket(name, { codec: stator.TEXT }), 1234567890123456789n];
        await texts.put("key", `{"id":${id},"n":1}`);
        await db.bucket(name).update("key", (value) => ({ ...value, n: 2 }));
        assert.equal((await texts.get("key")).value, `{"id":${id},"n":2}`);
        assert.equal(JSON.stringify((await db.bucket(name).get("key")).value), `{"id":"${id}","n":2}`);
        assert.equal(await db.counter(name, "counter").add(id), id);
    """)


def test_the_largest_timeout_overflows_no_timer(run):
    run("""
        process.on("warning", ({ name }) => assert.notEqual(name, "TimeoutOverflowWarning"));
        performance.now = () => 0;
        await connect({ timeoutMs: 2 ** 31 - 1, discover: false }).set(`strong.${name}`, "set").add("x".repeat(1000));
    """)


def test_arguments_of_the_released_client_are_accepted(run):
    run("""
        const [bucket, scores] = [db.bucket(name), db.sortedSet(name, "scores")];
        await bucket.put("key", 1, { ttl: "1h" });
        assert.ok((await bucket.get("key")).expires);
        await scores.set({ ann: 5n });
        assert.equal(await scores.score("ann"), 5);
        for (const ttl of ["1h", "never"]) {
          await scores.expire(ttl);
          assert.equal((await bucket.get("scores")).expires === undefined, ttl === "never");
        }
        await assert.rejects(db.lock(`strong.${name}`, "lock", { ttl: "1h" }), TypeError);
    """)
