// The change feed: its events, its position and when to reconnect.

import { unescape } from "node:querystring";
import { setTimeout as sleep } from "node:timers/promises";

import { UnavailableError } from "./errors.js";
import { failure, pause, type Route, target } from "./route.js";
import { NoResponse, type Response } from "./transport.js";
import { type Entry, entryOf, type Format, type Sibling } from "./values.js";

/** Nodes send a position at least every 10 s. */
const MAX_SILENCE_MS = 15_000;
const MIN_HEALTHY_MS = 1000;

export interface ChangesOptions {
  prefix?: string;
  /** A position, or "now". Default: begin with all objects. */
  since?: string;
  /** Whether to wait for more after catching up. Default: true. */
  follow?: boolean;
  /** Ends the feed, also while it waits. */
  signal?: AbortSignal;
}

/** Save a position after processing all earlier events, and pass it as `since` to continue. */
export type ChangeEvent<T> =
  | { type: "put"; key: string; entry: Entry<T> }
  | { type: "delete"; key: string }
  | { type: "position"; position: string; caughtUp: boolean };

type Line =
  | { event: "put"; key: string; values: Sibling[]; context?: string }
  | { event: "delete"; key: string }
  | { event: "position"; position: string; caught_up: boolean }
  | { event: "error"; status?: number };

async function* lines(chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  let partial: Buffer[] = [];
  for await (let chunk of chunks) {
    for (let end = chunk.indexOf(10); end >= 0; end = chunk.indexOf(10)) {
      const line = Buffer.concat([...partial, chunk.subarray(0, end)]);
      [partial, chunk] = [[], chunk.subarray(end + 1)];
      if (line.length > 0) yield line;
    }
    partial.push(chunk);
  }
}

function eventOf<T>(format: Format<T>, line: Line): ChangeEvent<T> | undefined {
  // The keys . and .. are sent as queries.
  const key = "key" in line ? unescape(line.key.replace(/^\?key=/, "")) : "";
  switch (line.event) {
    case "put":
      return { type: "put", key, entry: entryOf(format, key, line.values, line.context ?? "") };
    case "delete":
      return { type: "delete", key };
    case "position":
      return { type: "position", position: line.position, caughtUp: line.caught_up };
    default:
      return undefined;
  }
}

export async function* changes<T>(
  route: Route,
  bucket: string,
  format: Format<T>,
  { prefix, since, follow = true, signal }: ChangesOptions,
): AsyncGenerator<ChangeEvent<T>, void> {
  let failures = 0;
  let deadline = 0;
  for (;;) {
    await route.discover();
    const node = route.node;
    let result: Response | NoResponse = new NoResponse("the feed has ended");
    try {
      const path = target("changes", bucket, { prefix, since, follow });
      const stream = await route.transport.open(node, { method: "GET", target: path }, MAX_SILENCE_MS, signal);
      const connected = performance.now();
      if (stream.status !== 200) result = await stream.read();
      for await (const body of lines(stream.chunks)) {
        const line = JSON.parse(body.toString()) as Line;
        if (line.event === "error") {
          result = { status: line.status ?? 503, headers: {}, body };
          break;
        }
        const event = eventOf(format, line);
        if (!event) continue;
        // Even a feed that fails at once begins with a position.
        if (event.type !== "position" || event.caughtUp || performance.now() - connected > MIN_HEALTHY_MS) failures = 0;
        yield event;
        if (event.type === "position") {
          if (event.caughtUp && !follow) return;
          since = event.position;
          await route.discover();
        }
      }
    } catch (error) {
      if (!(error instanceof NoResponse)) throw error;
      result = error;
    }
    if (signal?.aborted) return;
    if (failures === 0) deadline = performance.now() + route.timeoutMs;
    const error = failure(node, result);
    route.leave(node);
    if (!(error instanceof UnavailableError) || performance.now() >= deadline) throw error;
    await sleep(pause(++failures));
  }
}
