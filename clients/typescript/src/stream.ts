// Responses that arrive as lines of JSON, and when to reconnect.

import { IndeterminateError, type StatorError, UnavailableError } from "./errors.js";
import { failure, pause, type Route } from "./route.js";
import { NoResponse, type Request, type Response } from "./transport.js";
import { textOf } from "./unicode.js";

export interface Reader<L, T> {
  /** The request that continues the stream. */
  request(): Request;
  /** Reads one response, and returns whether the stream is complete. Progress renews the time for retries. */
  read(lines: AsyncIterable<L>, onProgress: () => void, headers: Response["headers"]): AsyncGenerator<T, boolean>;
  error?(node: string, result: Response | NoResponse): StatorError;
  /** How long the node may be silent, given the number of timeouts so far. Default: the client's timeout. */
  maxSilenceMs?(timeouts: number): number;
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
  const encoded = key.replace(/^\?key=/, "");
  try {
    return decodeURIComponent(encoded);
  } catch {
    const bytes = encoded.replace(/%(..)/g, (_, hex: string) => String.fromCharCode(parseInt(hex, 16)));
    return textOf(Buffer.from(bytes, "latin1"));
  }
}

function parseLine(body: Buffer): { event?: string; status?: number } {
  try {
    return { ...(JSON.parse(body.toString()) as object) };
  } catch {
    // A proxy may append its own error to a broken line.
    throw new Interruption({ status: 502, headers: {}, body });
  }
}

/** Each line with its end, which the last one may lack. */
export async function* splitLines(chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  let partial: Buffer[] = [];
  for await (let chunk of chunks) {
    for (let end = chunk.indexOf(10); end >= 0; end = chunk.indexOf(10)) {
      yield Buffer.concat([...partial, chunk.subarray(0, end + 1)]);
      [partial, chunk] = [[], chunk.subarray(end + 1)];
    }
    if (chunk.length > 0) partial.push(chunk);
  }
  if (partial.length > 0) yield Buffer.concat(partial);
}

async function* lines<L>(chunks: AsyncIterable<Buffer>): AsyncGenerator<L> {
  for await (const body of splitLines(chunks)) {
    if (body.at(-1) !== 10) throw new NoResponse("the response has ended within a line");
    if (body.length === 1) continue;
    const line = parseLine(body);
    if (line.event === "error" || "detail" in line) {
      throw new Interruption({ status: line.status ?? 503, headers: {}, body });
    }
    yield line as L;
  }
}

/** Moves on to the next node after a failure, unless that won't help or nothing has helped for the client's timeout. */
export async function* stream<L, T>(route: Route, reader: Reader<L, T>): AsyncGenerator<T, void> {
  const { nodes, timers, transport } = route;
  const { signal } = reader;
  let [node, failures, timeouts, deadline] = ["", 0, 0, 0];
  await route.resolver.findSeedAddress();
  while (!signal?.aborted) {
    await route.discover();
    await route.probeDueNode(failures > 0);
    node = nodes.choose((other) => Number(other === node));
    let result: Response | NoResponse = new NoResponse("the response has ended early");
    try {
      const maxSilenceMs = reader.maxSilenceMs?.(timeouts) ?? route.timeoutMs;
      const response = await transport.open(node, route.address(node, reader.request()), maxSilenceMs, signal);
      if (response.status === 200 && "stator-request-id" in response.headers) {
        nodes.succeeded(node);
        if (yield* reader.read(lines(response.chunks), () => (failures = 0), response.headers)) return;
      } else {
        result = await response.read();
      }
    } catch (error) {
      if (error instanceof Interruption) result = error.response;
      else if (error instanceof NoResponse) result = error;
      else throw error;
    }
    if (signal?.aborted) return;
    if (result instanceof NoResponse && result.timedOut) timeouts++;
    const now = performance.now();
    if (failures === 0) deadline = now + route.timeoutMs;
    const error = reader.error?.(node, result) ?? failure(node, result);
    if (error instanceof UnavailableError || error instanceof IndeterminateError) nodes.failed(node, now);
    if (!(error instanceof UnavailableError) || now >= deadline) throw error;
    const budgetWaitMs = nodes.reserveRetry(now, deadline - now);
    if (budgetWaitMs === undefined) throw error;
    await timers.sleep(Math.max(budgetWaitMs, pause(++failures)), { signal });
  }
}
