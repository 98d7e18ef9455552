// Many operations in one request.

import { IndeterminateError, StatorError, UnavailableError } from "./errors.js";
import { Attempts, encodeQuery, failure, isAnswer, type Query, type Route } from "./route.js";
import { splitLines } from "./stream.js";
import { NoResponse, type Request, type Response } from "./transport.js";
import type { Sibling } from "./values.js";

const MAX_BATCH_OPERATIONS = 500;
const MAX_BATCH_BYTES = 1 << 20;

export interface Operation {
  op: "get" | "put" | "delete";
  bucket: string;
  key: string;
  /** In base64. */
  value?: string;
  content_type?: string;
  context?: string;
  ttl?: number;
}

export interface Item {
  status: number;
  object?: Sibling;
  siblings?: Sibling[];
  context?: string | null;
  etag?: string;
  problem?: unknown;
}

export type Result = Item | StatorError;

/** Selects what to keep of an item. */
export type Keep = (item: Item) => Item;

export function isTransient(result: unknown): boolean {
  return result instanceof UnavailableError || result instanceof IndeterminateError;
}

export function notSent(): UnavailableError {
  return new UnavailableError("not sent, since an earlier part of the batch has failed: try again");
}

/** The result for each key. The operations must be all reads or all writes. */
export async function execute(
  route: Route,
  query: Query,
  operations: Map<string, Operation>,
  keep: Keep = decodeValues,
): Promise<Map<string, Result>> {
  const results = new Map<string, Result>();
  let hasFailed = false;
  route.transport.checkOpen();
  for (const chunk of chunks(operations)) {
    // Each further chunk would take another whole timeout.
    const done: Map<string, Result> = hasFailed
      ? new Map([...chunk.keys()].map((key) => [key, notSent()]))
      : await route.inFlight.run(() => executeChunk(route, query, chunk, keep));
    hasFailed = [...done.values()].some(isTransient);
    for (const [key, result] of done) results.set(key, result);
  }
  return results;
}

function* chunks(operations: Map<string, Operation>): Generator<Map<string, Operation>> {
  let [chunk, size] = [new Map<string, Operation>(), 0];
  for (const [key, operation] of operations) {
    const length = Object.values(operation).reduce((sum: number, member) => sum + String(member).length, 0);
    if (chunk.size === MAX_BATCH_OPERATIONS || (chunk.size > 0 && size + length > MAX_BATCH_BYTES)) {
      yield chunk;
      [chunk, size] = [new Map<string, Operation>(), 0];
    }
    chunk.set(key, operation);
    size += length;
  }
  if (chunk.size > 0) yield chunk;
}

/** Sends again only the operations that have failed, by the rules for a single request. */
async function executeChunk(
  route: Route,
  query: Query,
  pending: Map<string, Operation>,
  keep: Keep,
): Promise<Map<string, Result>> {
  const isWrite = [...pending.values()].some(({ op }) => op !== "get");
  const target = `/v1/batch?${encodeQuery({ ...query, region_confirms: isWrite ? route.regionConfirms : undefined })}`;
  const attempts = await Attempts.begin(route);
  const results = new Map<string, Result>();
  do {
    const received: Item[] = [];
    const request: Request = {
      method: "POST",
      target,
      // All results together may exceed the longest string.
      headers: { "content-type": "application/json", accept: "application/x-ndjson" },
      body: JSON.stringify([...pending.values()]),
      atMostOnce: ![...pending.values()].some(isRepeatable),
      harmlessIfLate: !isWrite,
      async receive(body) {
        for await (const line of splitLines(body)) received.push(...itemsIn(line).map(keep));
      },
    };
    const items = itemsOf(request, await attempts.send(request), received, pending.size);
    let hasFailed = false;
    for (const [index, [key, operation]] of [...pending].entries()) {
      const { node } = attempts;
      const result = Array.isArray(items) ? resultOf(node, items[index] as Item, isWrite) : failure(node, items, isWrite);
      if (result instanceof IndeterminateError) attempts.noteDoubt();
      // A later refusal says nothing about an attempt in doubt.
      if (!(result instanceof StatorError && results.get(key) instanceof IndeterminateError)) results.set(key, result);
      const isUnsafe = result instanceof IndeterminateError && !isRepeatable(operation);
      if (!isTransient(result) || isUnsafe) pending.delete(key);
      hasFailed ||= isTransient(result);
    }
    attempts.report({ hasFailed });
  } while (pending.size > 0 && (await attempts.backOff()));
  const succeeded = [...results].filter(([, result]) => !(result instanceof StatorError));
  const unsettled = succeeded.length > 0 && (await attempts.settle());
  if (unsettled) for (const [key] of succeeded) results.set(key, unsettled);
  return results;
}

function isRepeatable({ op, context }: Operation): boolean {
  // Without a context, a second delete would remove values written since the first.
  return op !== "delete" || Boolean(context);
}

/** Buffers don't count against the limit of the heap, as strings do. */
function decodeValues(item: Item): Item {
  for (const sibling of item.object ? [item.object] : (item.siblings ?? [])) {
    if (typeof sibling.value === "string") sibling.value = Buffer.from(sibling.value, "base64");
  }
  return item;
}

function itemsIn(line: Buffer): Item[] {
  try {
    // If a proxy drops the Accept header, the lines are those of a JSON document, with commas between the results.
    const document = JSON.parse(line.toString().replace(/,\n$/, "")) as Item | { results: Item[] };
    return "status" in document ? [document] : [...document.results];
  } catch {
    return []; // A proxy may turn a cut connection into a proper end.
  }
}

/** One item for each operation, or the failure of the whole request. */
function itemsOf(request: Request, response: Response | NoResponse, items: Item[], count: number): Item[] | Response | NoResponse {
  if (response instanceof NoResponse || !isAnswer(request, response)) return response;
  return items.length === count ? items : new NoResponse("the response has ended early");
}

function resultOf(node: string, item: Item, isWrite: boolean): Result {
  const { status, problem = {} } = item;
  if ((status >= 200 && status < 300) || (!isWrite && (status === 300 || status === 404))) return item;
  return failure(node, { status, headers: {}, body: Buffer.from(JSON.stringify(problem)) }, isWrite);
}
