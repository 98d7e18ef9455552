// Listings and deletions by prefix.

import type { Current } from "./documents.js";
import { IndeterminateError } from "./errors.js";
import { failure, type Query, type Route, target } from "./route.js";
import { stream } from "./stream.js";
import { isStrong } from "./strong.js";
import type { Entry } from "./values.js";

/** Asks for a last line, since a proxy may turn a cut connection into a proper end. */
const END_MARK = "stator-end-mark";

export interface ListOptions {
  prefix?: string;
  /** The lowest key, in either direction. */
  start?: string;
  /** The lowest key that is too high, in either direction. */
  end?: string;
  descending?: boolean;
  /** The cursor of an earlier key. */
  after?: string;
  /** Default: all keys. */
  limit?: number;
}

export interface ListedKey {
  key: string;
  /** Pass it as `after` to continue after this key. */
  cursor: string;
}

export interface ListedEntry<T> extends ListedKey {
  entry: Entry<T>;
}

/** The values are there only if the query asks for them. */
export type ListedLine = ListedKey & Current;

export async function* list(
  route: Route,
  bucket: string,
  query: Query,
  { prefix = "", start, end, descending, after, limit }: ListOptions,
): AsyncGenerator<ListedLine, void> {
  if (limit === 0) return;
  const range = { prefix, start, end, order: descending ? "desc" : undefined };
  yield* stream(route, {
    // Like any read, it leaves a frozen node early, and allows more time after each timeout.
    maxSilenceMs: (timeouts) => route.timeoutMs * (route.nodes.size > 1 ? Math.min(1, 2 ** timeouts / 4) : 1),
    request: () => ({
      method: "GET",
      target: target("kv", bucket, { ...range, after: after || undefined, limit, ...query }),
      headers: { [END_MARK]: "true" },
    }),
    async *read(lines: AsyncIterable<ListedLine | { end: true }>, onProgress, headers) {
      // An older node promises no end mark: its listing is complete if its response is.
      let isComplete = !(END_MARK in headers);
      for await (const line of lines) {
        if ("end" in line) {
          // Reading on to the end keeps the connection for the next request.
          isComplete = true;
          continue;
        }
        onProgress();
        after = line.cursor;
        if (limit !== undefined) limit--;
        yield line;
        if (limit === 0) return true;
      }
      return isComplete;
    },
  });
}

/** Yields the number of keys deleted so far. Once begun, it isn't repeated, since that could remove later writes. */
export function deletion(route: Route, bucket: string, prefix: string, quorums: Query): AsyncGenerator<number, void> {
  if (!prefix) throw new TypeError("the prefix must not be empty: to delete all keys, drop the bucket");
  const query = { prefix, ...quorums, region_confirms: isStrong(bucket) ? undefined : route.regionConfirms };
  let deleted: number | undefined;
  return stream(route, {
    request: () => ({ method: "DELETE", target: target("kv", bucket, query) }),
    async *read(lines: AsyncIterable<{ deleted: number; done: boolean }>) {
      for await (const line of lines) {
        deleted = line.deleted;
        yield deleted;
        if (line.done) return true;
      }
      return false;
    },
    error(node, result) {
      const error = failure(node, result, true);
      if (deleted === undefined) return error;
      const message = `the deletion stopped after at least ${deleted} keys: ${error.message}`;
      return new IndeterminateError(message, error.status, error.code);
    },
  });
}
