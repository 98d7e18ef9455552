// Executes the calls of adapters.py, one JSON document per line.

import { Buffer } from "node:buffer";
import console from "node:console";
import { performance } from "node:perf_hooks";
import process from "node:process";
import { createInterface } from "node:readline";
import * as stator from "stator-client";

import { parse, stringify } from "./node_modules/stator-client/dist/json.js";
import { Route } from "./node_modules/stator-client/dist/route.js";
import { NoResponse } from "./node_modules/stator-client/dist/transport.js";

const handles = [
  {
    connect(env, options) {
      Object.assign(process.env, env);
      try {
        return new stator.Client(options);
      } finally {
        for (const name in env) delete process.env[name];
      }
    },
    setClock(step) {
      delete performance.now;
      let now = performance.now();
      if (step !== undefined) performance.now = () => (now += step * 1000);
    },
    async simulate(endpoints, script) {
      const [route, order, attempts] = [new Route({ endpoints, discover: false }), new Set(), []];
      let now = 0;
      route.transport.exchange = (url, _, timeoutMs) => {
        const node = [...order.add(url)].indexOf(url);
        attempts.push(node);
        const [seconds, status] = script[node].slice(0, attempts.filter((other) => other === node).length).at(-1);
        now += Math.min(seconds * 1000, timeoutMs);
        if (seconds * 1000 > timeoutMs) return new NoResponse("timed out", true, true);
        return { status, headers: { "stator-request-id": "1" }, body: Buffer.of() };
      };
      performance.now = () => now;
      const outcome = await route.send({ method: "PUT", target: "/" }).then(() => "written", (error) => error.name);
      delete performance.now;
      return [attempts, outcome];
    },
    async addConcurrently(counter, times, ...field) {
      await Promise.all(Array.from({ length: times }, () => counter.add(...field, 1)));
    },
  },
];

function revive(value) {
  if (value instanceof stator.PreciseNumber) return Number(value);
  if (typeof value !== "object" || value === null) return value ?? undefined;
  if (Array.isArray(value)) return value.map(revive);
  if (value.$script) return new Function("stator", `return ${value.$script}`)(stator);
  if (value.$bytes) return Uint8Array.from(value.$bytes);
  if (value.$set) return new Set(value.$set);
  return value.$handle ? handles[value.$handle] : mapValues(Object.entries(value), revive);
}

function mapValues(entries, convert) {
  return Object.fromEntries([...entries].map(([name, value]) => [name, convert(value)]));
}

function encodeError(error) {
  const errors = error instanceof stator.BatchError ? mapValues(error.errors, encodeError) : undefined;
  const { status, code, version } = error;
  return { error: error.name, message: error.message, status, code, version, errors };
}

function encode(method, value) {
  if (method === "next") {
    const { entry, members } = value.value ?? {};
    const encoded = { entry: entry && encode("", entry), members: members && encode("", members) };
    return { event: value.value && { ...value.value, ...encoded } };
  }
  if (method === "page") return { page: encode("", value.members), next: value.next };
  if (method === "byScore") return { scores: value.members.map(([name, score]) => [name, `${score}`]), next: value.next };
  if (method === "getMany") return { entries: mapValues(value, (entry) => encode("", entry)) };
  if (typeof value === "number" && !Number.isFinite(value)) return { float: `${value}` };
  if (value instanceof stator.PreciseNumber || value === null) return { value };
  if (value instanceof Set) return { set: [...value] };
  if (value instanceof Uint8Array) return { bytes: [...value] };
  const isData = typeof value !== "object" || Array.isArray(value) || value.constructor === Object;
  return isData ? { value } : { handle: handles.push(value) - 1 };
}

createInterface({ input: process.stdin }).on("line", async (line) => {
  const { id, handle, method, args } = revive(parse(line));
  let reply;
  try {
    const member = handles[handle][method];
    const result = typeof member === "function" ? await member.apply(handles[handle], args) : member;
    reply = stringify({ id, ...encode(method, result) });
  } catch (error) {
    reply = stringify({ id, ...encodeError(error) });
  }
  console.log(reply);
});
