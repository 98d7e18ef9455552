// Executes the calls of adapters.py, one JSON document per line.

import { createInterface } from "node:readline";
import * as stator from "stator-client";

const handles = [
  {
    connect: (options) => new stator.Client(options),
    async addConcurrently(counter, times) {
      await Promise.all(Array.from({ length: times }, () => counter.add(1)));
    },
  },
];

function revive(_, value) {
  if (value?.$script) return new Function("stator", `return ${value.$script}`)(stator);
  if (value?.$bytes) return Uint8Array.from(value.$bytes);
  return value?.$handle ? handles[value.$handle] : (value ?? undefined);
}

function encode(method, value) {
  if (method === "next") return { event: value.value && { ...value.value, value: value.value.entry?.value } };
  if (value instanceof Set) return { set: [...value] };
  if (value instanceof Uint8Array) return { bytes: [...value] };
  const isData = typeof value !== "object" || Array.isArray(value) || value.constructor === Object;
  return isData ? { value } : { handle: handles.push(value) - 1 };
}

createInterface({ input: process.stdin }).on("line", async (line) => {
  const { id, handle, method, args } = JSON.parse(line, revive);
  let reply;
  try {
    const member = handles[handle][method];
    reply = encode(method, typeof member === "function" ? await member.apply(handles[handle], args) : member);
  } catch (error) {
    reply = { ...error, error: error.name, message: error.message };
  }
  console.log(JSON.stringify({ id, ...reply }));
});
