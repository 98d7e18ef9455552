// Reads and writes of plain and strong keys.

import { execute, isTransient, type Keep, notSent, type Operation } from "./batch.js";
import { Assembly, entriesOf, type ExactField, type Kind, kindOf, MEDIA_TYPE } from "./documents.js";
import { renewalOf, ttlOf, type TtlOptions } from "./duration.js";
import { BatchError, ConditionFailedError, RefusedError, StatorError } from "./errors.js";
import {
  type ChangeEvent,
  changes,
  type ChangesOptions,
  type ExactChangesOptions,
  type MemberChangesOptions,
  type MemberEvent,
} from "./feed.js";
import { deletion, list, type ListedEntry, type ListedKey, type ListedLine, type ListOptions } from "./listing.js";
import { inherited, metadataOf, refuseCollection } from "./metadata.js";
import { decodeProperties, encodeProperties, type Properties, type PropertyChanges } from "./properties.js";
import type { Queues } from "./queues.js";
import { pause, percentEncode, type Query, type Route, target } from "./route.js";
import { keyOf } from "./stream.js";
import { conditions, isStrong, versionIn, versionOf } from "./strong.js";
import type { Headers, Request, Response } from "./transport.js";
import { type Codec, encode, Entry, entryOf, type Format, json, type Merge, type Sibling } from "./values.js";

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

export interface PutOptions extends DeleteOptions, TtlOptions {}

export type UpdateOptions = Pick<PutOptions, "ttl" | "ttlMs" | "fence">;

export type ByKey<T> = Readonly<Record<string, T>> | ReadonlyMap<string, T>;

export interface DeleteManyOptions {
  /** Of earlier reads; a key that is left out gets none. Without this option, the keys are read first. */
  contexts?: ByKey<string>;
}

export interface PutManyOptions extends DeleteManyOptions, TtlOptions {}

function ttlHeader(ttl: number | undefined): Headers {
  return ttl === undefined ? {} : { "stator-ttl": String(ttl) };
}

function keyList(keys: Iterable<string>): string[] {
  if (typeof keys === "string") {
    throw new TypeError("pass a list of keys: a string would count as one key for each character");
  }
  return [...keys];
}

/** The keys of a bucket, with values of one type. */
export class Bucket<T> {
  readonly name: string;
  readonly #route: Route;
  readonly #updates: Queues;
  readonly #format: Format<T>;
  readonly #quorums: Query;

  /** @internal */
  constructor(route: Route, updates: Queues, name: string, { codec = json(), merge, r, w, quorum }: BucketOptions<T>) {
    this.name = name;
    this.#route = route;
    this.#updates = updates;
    this.#format = { codec, merge };
    this.#quorums = { r, w, quorum };
  }

  /** Reads a key. If it is missing, the entry's `value` is undefined. */
  async get(key: string): Promise<Entry<T>> {
    return this.#decode(key, await this.#read(key), this.#format);
  }

  /** Replaces the values that the context covers. Returns the new version of a strong key, and otherwise 0. */
  async put(key: string, value: T, options: PutOptions = {}): Promise<number> {
    const { context, ifVersion, fence } = options;
    return this.#store(key, value, context, { ...conditions(ifVersion, fence), ...ttlHeader(ttlOf(options)) });
  }

  /** Deletes the values that the context covers. */
  async delete(key: string, { context, ifVersion, fence }: DeleteOptions = {}): Promise<void> {
    await this.#write("DELETE", key, context, conditions(ifVersion, fence));
  }

  /** Lets the value expire in `ttl` seconds, in `ttlMs` milliseconds, or never. Returns false if there is no value. */
  async expire(key: string, ttl: number | { ttlMs: number } | "never"): Promise<boolean> {
    try {
      await this.#route.send({ method: "POST", target: this.#target(key, { renew: renewalOf(ttl) }) });
      return true;
    } catch (error) {
      if (error instanceof ConditionFailedError || (error instanceof RefusedError && error.code === "not-found")) return false;
      throw error;
    }
  }

  /**
   * Reads, merges siblings, applies `fn`, and stores and returns its result.
   * It keeps the metadata, and the expiry unless given `ttl`.
   * In a strong bucket this is atomic, and `fn` runs again if another write came first.
   * A client's updates of one key take turns. A map, set or sorted set is refused.
   */
  async update(
    key: string,
    fn: (value: T | undefined) => T | Promise<T>,
    merge: Merge<T> | undefined = this.#format.merge,
    options: UpdateOptions = {},
  ): Promise<T> {
    const ttl = ttlOf(options);
    return this.#updates.run(this.name, key, () => this.#update(key, fn, merge, { ttl, fence: options.fence }));
  }

  /** Reads keys in batches. The result has an entry for each, also if it is missing. */
  async getMany(keys: Iterable<string>): Promise<Map<string, Entry<T>>> {
    const operations = new Map(keyList(keys).map((key) => [key, this.#operation("get", key)]));
    const entries = new Map<string, Entry<T>>();
    for (const [key, result] of await execute(this.#route, this.#quorums, operations)) {
      if (result instanceof StatorError) throw result;
      const values = result.object ? [result.object] : (result.siblings ?? []);
      const version = values.length > 0 && isStrong(this.name) ? versionIn(result.etag) : 0;
      entries.set(key, entryOf(this.#format, key, values, result.context ?? "", version));
    }
    return entries;
  }

  /** Like `put` for each key, in batches. It isn't atomic: a `BatchError` names the keys that have failed. */
  async putMany(values: ByKey<T>, options: PutManyOptions = {}): Promise<void> {
    const { codec } = this.#format;
    const members = { content_type: codec.contentType, ttl: ttlOf(options) };
    const operations = entriesOf(values).map(([key, value]): [string, Operation] => [
      key,
      { ...this.#operation("put", key), ...members, value: Buffer.from(encode(codec, value)).toString("base64") },
    ]);
    await this.#writeMany(new Map(operations), options);
  }

  /** Like `delete` for each key, in batches. It isn't atomic: a `BatchError` names the keys that have failed. */
  async deleteMany(keys: Iterable<string>, options: DeleteManyOptions = {}): Promise<void> {
    await this.#writeMany(new Map(keyList(keys).map((key) => [key, this.#operation("delete", key)])), options);
  }

  /** Creates the bucket or changes these properties, and returns all of them. */
  async configure(changes: PropertyChanges = {}): Promise<Properties> {
    const { body } = await this.#route.send({
      method: "PUT",
      target: target("buckets", this.name, {}),
      headers: { "content-type": "application/json" },
      body: encodeProperties(changes),
    });
    return decodeProperties(body);
  }

  /** The bucket's properties; the defaults if it doesn't exist yet. */
  async properties(): Promise<Properties> {
    return decodeProperties((await this.#route.send({ method: "GET", target: target("buckets", this.name, {}) })).body);
  }

  /** Yields a range of keys in the order of their bytes, and continues if a node fails. */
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
  /** The same, with changed members whose numbers are read as by `exactMap`. */
  changes(options: ExactChangesOptions): AsyncGenerator<MemberEvent<T, ExactField>, void>;
  /** The same, with the changed members of a set or a map in place of all of it. */
  changes(options: MemberChangesOptions): AsyncGenerator<MemberEvent<T>, void>;
  changes(options: Partial<ExactChangesOptions> = {}): AsyncGenerator<MemberEvent<T, ExactField>, void> {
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

  #decode(key: string, response: Response, format: Format<T>): Entry<T> {
    const { status, headers, body } = response;
    const context = headers["stator-context"] ?? "";
    if (status === 300) {
      return entryOf(format, key, (JSON.parse(body.toString()) as { siblings: Sibling[] }).siblings, context);
    }
    if (status === 404) return entryOf(format, key, [], context);
    const version = isStrong(this.name) ? versionOf(response) : 0;
    return new Entry(format, key, [body], context, version, headers["stator-expires"]);
  }

  async #update(
    key: string,
    fn: (value: T | undefined) => T | Promise<T>,
    merge: Merge<T> | undefined,
    { ttl, fence }: UpdateOptions,
  ): Promise<T> {
    let deadline: number | undefined;
    for (let attempt = 0; ; attempt++) {
      const response = await this.#read(key);
      const stored = metadataOf(response);
      const { contentType } = this.#format.codec;
      // A codec with this content type writes typed values itself.
      if (!contentType.toLowerCase().startsWith(MEDIA_TYPE)) refuseCollection(key, stored);
      const headers = { ...inherited(key, stored, contentType), ...conditions(undefined, fence), ...ttlHeader(ttl) };
      const entry = this.#decode(key, response, { ...this.#format, merge });
      deadline ??= performance.now() + this.#route.timeoutMs;
      const value = await fn(entry.value);
      if (ttl === undefined && entry.raw.length > 0) {
        headers["stator-expires"] = entry.expires ?? "never";
        headers["stator-keep-expiry"] = "true";
      }
      try {
        await this.#store(key, value, entry.context, headers);
        return value;
      } catch (error) {
        const isOutdated = error instanceof ConditionFailedError && (fence === undefined || error.version !== entry.version);
        const hasExpired = error instanceof RefusedError && error.code === "ttl-invalid" && "stator-expires" in headers;
        if (!(isOutdated || hasExpired) || performance.now() >= deadline) throw error;
      }
      await this.#route.timers.sleep(pause(attempt));
    }
  }

  #operation(op: Operation["op"], key: string): Operation {
    this.#target(key); // Refuses the same names as a single request.
    return { op, bucket: percentEncode(this.name), key: percentEncode(key) };
  }

  async #writeMany(operations: Map<string, Operation>, { contexts }: DeleteManyOptions): Promise<void> {
    const known = new Map(entriesOf(contexts ?? {}));
    if (!contexts && !isStrong(this.name)) {
      const reads = new Map([...operations.keys()].map((key) => [key, this.#operation("get", key)]));
      const withoutValues: Keep = ({ status, context, problem }) => ({ status, context, problem });
      for (const [key, result] of await execute(this.#route, this.#quorums, reads, withoutValues)) {
        if (result instanceof StatorError) throw result;
        known.set(key, result.context ?? "");
      }
    }
    for (const [key, operation] of operations) operation.context = known.get(key) || undefined;
    const results = isStrong(this.name)
      ? await this.#writeSingly(operations)
      : await execute(this.#route, this.#quorums, operations);
    const errors = new Map<string, StatorError>();
    for (const [key, result] of results) if (result instanceof StatorError) errors.set(key, result);
    const [first] = errors;
    if (!first) return;
    const example = `such as '${first[0]}': ${first[1].message}`;
    throw new BatchError(`${errors.size} of ${operations.size} writes have failed, ${example}`, errors);
  }

  /** For strong keys: in a batch, their writes would have no idempotency key. Returns the failures. */
  async #writeSingly(operations: Map<string, Operation>): Promise<Map<string, StatorError>> {
    const errors = new Map<string, StatorError>();
    let hasFailed = false;
    for (const [key, { value, context, ttl }] of operations) {
      if (hasFailed) {
        errors.set(key, notSent());
        continue;
      }
      try {
        if (value === undefined) await this.#write("DELETE", key, context, {});
        else await this.#storeBytes(key, Buffer.from(value, "base64"), context, ttlHeader(ttl));
      } catch (error) {
        if (!(error instanceof StatorError)) throw error;
        errors.set(key, error);
        hasFailed = isTransient(error);
      }
    }
    return errors;
  }

  #store(key: string, value: T, context: string | undefined, headers: Headers): Promise<number> {
    return this.#storeBytes(key, encode(this.#format.codec, value), context, headers);
  }

  async #storeBytes(key: string, body: Uint8Array, context: string | undefined, headers: Headers): Promise<number> {
    const typed = { "content-type": this.#format.codec.contentType, ...headers };
    const response = await this.#write("PUT", key, context, typed, body);
    return isStrong(this.name) ? versionOf(response) : 0;
  }

  async #write(
    method: "PUT" | "DELETE",
    key: string,
    context: string | undefined,
    headers: Headers,
    body?: Request["body"],
  ): Promise<Response> {
    if (!isStrong(this.name)) context ??= (await this.#read(key)).headers["stator-context"];
    if (context) headers = { ...headers, "stator-context": context };
    // Without a context, a second delete would remove values written since the first.
    const atMostOnce = method === "DELETE" && !isStrong(this.name) && !context;
    return this.#route.send({ method, target: this.#target(key), headers, body, atMostOnce, needsId: isStrong(this.name) });
  }
}
