// Responses that arrive as lines of JSON, and when to reconnect.

import { unescape } from "node:querystring";
import { setTimeout as sleep } from "node:timers/promises";

import { type StatorError, UnavailableError } from "./errors.js";
import { failure, pause, type Route } from "./route.js";
import { NoResponse, type Request, type Response } from "./transport.js";

/** Nodes send a feed's position at least every 10 s. */
export const MAX_SILENCE_MS = 15_000;

export interface Reader<L, T> {
  /** The request that continues the stream. */
  request(): Request;
  /** Reads one response, and returns whether the stream is complete. Progress renews the time for retries. */
  read(lines: AsyncIterable<L>, onProgress: () => void, headers: Response["headers"]): AsyncGenerator<T, boolean>;
  error?(node: string, result: Response | NoResponse): StatorError;
  maxSilenceMs?: number;
  signal?: AbortSignal;
}

/** The problem document with which a response ends early. */
class Interruption extends Error {
  constructor(readonly response: Response) {
    super();
  }
}

export function keyOf({ key }: { key: string }): string {
  // The keys . and .. are sent as queries.
  return unescape(key.replace(/^\?key=/, ""));
}

async function* lines<L>(chunks: AsyncIterable<Buffer>): AsyncGenerator<L> {
  let partial: Buffer[] = [];
  for await (let chunk of chunks) {
    for (let end = chunk.indexOf(10); end >= 0; end = chunk.indexOf(10)) {
      const body = Buffer.concat([...partial, chunk.subarray(0, end)]);
      [partial, chunk] = [[], chunk.subarray(end + 1)];
      if (body.length === 0) continue;
      const line = JSON.parse(body.toString()) as { event?: string; status?: number };
      if (line.event === "error" || "detail" in line) {
        throw new Interruption({ status: line.status ?? 503, headers: {}, body });
      }
      yield line as L;
    }
    partial.push(chunk);
  }
  if (partial.some(({ length }) => length > 0)) throw new NoResponse("the response has ended within a line");
}

/** Moves on to the next node after a failure, unless that won't help or nothing has helped for the client's timeout. */
export async function* stream<L, T>(route: Route, reader: Reader<L, T>): AsyncGenerator<T, void> {
  const { maxSilenceMs = Math.max(MAX_SILENCE_MS, route.timeoutMs), signal } = reader;
  let failures = 0;
  let deadline = 0;
  for (;;) {
    await route.discover();
    const node = route.node;
    let result: Response | NoResponse = new NoResponse("the response has ended early");
    try {
      const response = await route.transport.open(node, reader.request(), maxSilenceMs, signal);
      if (response.status !== 200) result = await response.read();
      else if (yield* reader.read(lines(response.chunks), () => (failures = 0), response.headers)) return;
    } catch (error) {
      if (error instanceof Interruption) result = error.response;
      else if (error instanceof NoResponse) result = error;
      else throw error;
    }
    if (signal?.aborted) return;
    if (failures === 0) deadline = performance.now() + route.timeoutMs;
    const error = reader.error?.(node, result) ?? failure(node, result);
    route.leave(node);
    if (!(error instanceof UnavailableError) || performance.now() >= deadline) throw error;
    await sleep(pause(++failures));
  }
}
