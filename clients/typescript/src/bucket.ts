// Reads and writes of plain and strong keys.

import { setTimeout as sleep } from "node:timers/promises";

import { Assembly, type Kind, kindOf } from "./documents.js";
import { ConditionFailedError, RefusedError } from "./errors.js";
import { type ChangeEvent, changes, type ChangesOptions, type MemberChangesOptions, type MemberEvent } from "./feed.js";
import { deletion, list, type ListedEntry, type ListedKey, type ListedLine, type ListOptions } from "./listing.js";
import { pause, type Query, type Route, target } from "./route.js";
import { keyOf } from "./stream.js";
import { conditions, idempotencyKey, isStrong, versionIn, versionOf } from "./strong.js";
import type { Headers, Request, Response } from "./transport.js";
import { type Codec, Entry, entryOf, type Format, json, type Merge, type Sibling } from "./values.js";

const MAX_PAGE = 4096;

export interface BucketOptions<T> {
  /** Default: JSON. */
  codec?: Codec<T>;
  merge?: Merge<T>;
  r?: number;
  w?: number;
  quorum?: "strict" | "sloppy";
}

/** Conditions of a write to a strong key. */
export interface Conditions {
  /** The version that the key must have; 0 requires a missing key. */
  ifVersion?: number;
  /** A lock's token. The write is refused if the key has seen a higher one. */
  fence?: number;
}

export interface DeleteOptions extends Conditions {
  /** Of an earlier read. Without one, the key is read first. */
  context?: string;
}

export interface PutOptions extends DeleteOptions {
  /** Seconds until the value expires. */
  ttl?: number;
}

export type UpdateOptions = Pick<PutOptions, "ttl" | "fence">;

/** The keys of a bucket, with values of one type. */
export class Bucket<T> {
  readonly name: string;
  readonly #route: Route;
  readonly #format: Format<T>;
  readonly #quorums: Query;

  /** @internal */
  constructor(route: Route, name: string, { codec = json(), merge, r, w, quorum }: BucketOptions<T>) {
    this.name = name;
    this.#route = route;
    this.#format = { codec, merge };
    this.#quorums = { r, w, quorum };
  }

  /** Reads a key. If it is missing, the entry's `value` is undefined. */
  get(key: string): Promise<Entry<T>> {
    return this.#get(key, this.#format);
  }

  /** Replaces the values that the context covers. Returns the new version of a strong key, and otherwise 0. */
  async put(key: string, value: T, { context, ttl, ifVersion, fence }: PutOptions = {}): Promise<number> {
    const headers = conditions(ifVersion, fence);
    if (ttl !== undefined) headers["stator-ttl"] = String(ttl);
    return this.#store(key, value, context, headers);
  }

  /** Deletes the values that the context covers. */
  async delete(key: string, { context, ifVersion, fence }: DeleteOptions = {}): Promise<void> {
    await this.#write("DELETE", key, context, conditions(ifVersion, fence));
  }

  /**
   * Reads, merges siblings, applies `fn`, and stores and returns its result. Keeps the expiry unless given `ttl`.
   * In a strong bucket this is atomic, and `fn` runs again if another write came first.
   */
  async update(
    key: string,
    fn: (value: T | undefined) => T | Promise<T>,
    merge: Merge<T> | undefined = this.#format.merge,
    { ttl, fence }: UpdateOptions = {},
  ): Promise<T> {
    let deadline: number | undefined;
    for (let attempt = 0; ; attempt++) {
      const entry = await this.#get(key, { ...this.#format, merge });
      deadline ??= performance.now() + this.#route.timeoutMs;
      const value = await fn(entry.value);
      const headers = conditions(undefined, fence);
      if (ttl !== undefined) headers["stator-ttl"] = String(ttl);
      else if (entry.raw.length > 0) headers["stator-expires"] = entry.expires ?? "never";
      try {
        await this.#store(key, value, entry.context, headers);
        return value;
      } catch (error) {
        if (!(error instanceof ConditionFailedError)) throw error;
        const isFencedOff = fence !== undefined && error.version === entry.version;
        if (isFencedOff || performance.now() >= deadline) throw error;
      }
      await sleep(pause(attempt));
    }
  }

  /** Yields the keys that begin with `prefix`, in the order of their bytes, and continues if a node fails. */
  async *keys(options: ListOptions = {}): AsyncGenerator<ListedKey, void> {
    for await (const line of this.#list(options)) yield { key: keyOf(line), cursor: line.cursor };
  }

  /** Like `keys`, with each key's entry. */
  async *entries(options: ListOptions = {}): AsyncGenerator<ListedEntry<T>, void> {
    for await (const line of this.#list(options, { values: true })) {
      const key = keyOf(line);
      const values = line.paged ? await this.#getInPages(key, line, line.paged) : line.values;
      const entry = values
        ? entryOf(this.#format, key, values, line.context ?? "", versionIn(line.etag))
        : await this.get(key);
      if (entry.raw.length > 0) yield { key, cursor: line.cursor, entry };
    }
  }

  /** Deletes the keys that begin with `prefix`, and returns their number. `progress` gets that number so far. */
  async deletePrefix(prefix: string, { progress }: { progress?: (deleted: number) => void } = {}): Promise<number> {
    let deleted = 0;
    for await (deleted of deletion(this.#route, this.name, prefix, this.#quorums)) progress?.(deleted);
    return deleted;
  }

  /** Deletes the bucket with all its objects and its properties, for good. Its name can be used again. */
  async drop(): Promise<void> {
    const path = target("buckets", this.name, { confirm: this.name });
    // A second drop would remove what was written since the first.
    await this.#route.send({ method: "DELETE", target: path, atMostOnce: true });
  }

  /** Yields all objects and then each change, and continues if a node fails. */
  changes(options?: ChangesOptions & { members?: false }): AsyncGenerator<ChangeEvent<T>, void>;
  /** The same, with the changed members of a set or a map in place of all of it. */
  changes(options: MemberChangesOptions): AsyncGenerator<MemberEvent<T>, void>;
  changes(options: Partial<MemberChangesOptions> = {}): AsyncGenerator<MemberEvent<T>, void> {
    return changes(this.#route, this.name, this.#format, options);
  }

  #target(key: string, query: Query = {}): string {
    return target("kv", this.name, { key, ...this.#quorums, ...query });
  }

  #list(options: ListOptions, query: Query = {}): AsyncGenerator<ListedLine, void> {
    return list(this.#route, this.name, { ...this.#quorums, w: undefined, ...query }, options);
  }

  /** The values of a line that is `paged`; undefined if the key holds no such collection any more. */
  async #getInPages(key: string, line: ListedLine, kind: Kind): Promise<Sibling[] | undefined> {
    const assembly = new Assembly(line, kind);
    let after: string | undefined;
    try {
      do {
        const page = await this.#route.send({ method: "GET", target: this.#target(key, { limit: MAX_PAGE, after }) });
        if (page.status !== 200 || kindOf(page.body) !== kind) return undefined;
        assembly.add(page.body);
        after = page.headers["stator-next"];
      } while (after);
    } catch (error) {
      if (error instanceof RefusedError && error.code === "wrong-type") return undefined;
      throw error;
    }
    return assembly.isEmpty ? undefined : assembly.values();
  }

  #read(key: string): Promise<Response> {
    return this.#route.send({ method: "GET", target: this.#target(key), headers: { accept: "application/json" } });
  }

  async #get(key: string, format: Format<T>): Promise<Entry<T>> {
    const response = await this.#read(key);
    const { status, headers, body } = response;
    const context = headers["stator-context"] ?? "";
    if (status === 300) {
      return entryOf(format, key, (JSON.parse(body.toString()) as { siblings: Sibling[] }).siblings, context);
    }
    if (status === 404) return entryOf(format, key, [], context);
    const version = isStrong(this.name) ? versionOf(response) : 0;
    return new Entry(format, key, [body], context, version, headers["stator-expires"]);
  }

  async #store(key: string, value: T, context: string | undefined, headers: Headers): Promise<number> {
    const { codec } = this.#format;
    const typed = { ...headers, "content-type": codec.contentType };
    const response = await this.#write("PUT", key, context, typed, codec.encode(value));
    return isStrong(this.name) ? versionOf(response) : 0;
  }

  async #write(
    method: "PUT" | "DELETE",
    key: string,
    context: string | undefined,
    headers: Headers,
    body?: Request["body"],
  ): Promise<Response> {
    if (isStrong(this.name)) headers = { ...headers, ...idempotencyKey() };
    else context ??= (await this.#read(key)).headers["stator-context"];
    if (context) headers = { ...headers, "stator-context": context };
    // Without a context, a second delete would remove values written since the first.
    const atMostOnce = method === "DELETE" && !isStrong(this.name) && !context;
    return this.#route.send({ method, target: this.#target(key), headers, body, atMostOnce });
  }
}
