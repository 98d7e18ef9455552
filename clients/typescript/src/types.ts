// Counters, sets and maps.

import { randomUUID } from "node:crypto";

import { convert, escape, type Field, type Kind, kindOf, membersOf, readScore, unescape, writeScore } from "./documents.js";
import { RefusedError } from "./errors.js";
import { type Query, type Route, target } from "./route.js";
import { Semaphore } from "./semaphore.js";
import { idempotencyKey, isStrong } from "./strong.js";

/** Some members of a collection. */
export interface Page<T> {
  members: T;
  /** Pass it as `after` to get the next page. Undefined after the last one. */
  next: string | undefined;
}

export interface PageOptions {
  /** At most 4,096. Default: 100. */
  limit?: number;
  after?: string;
}

export interface ScoreOptions extends PageOptions {
  min?: number;
  max?: number;
  excludeMin?: boolean;
  excludeMax?: boolean;
  descending?: boolean;
}

/** Each needs a writer id, of which a counter remembers 1,000. */
const MAX_INCREMENTS_IN_FLIGHT = 32;
const MAX_IDLE_COUNTERS = 10_000;
/** Half of the time for which nodes accept an id; the rest is for retries. */
const MAX_WRITER_IDLE_MS = 300_000;
const DEFAULT_PAGE = 100;

function parse(body: Buffer): Field | undefined {
  const value = JSON.parse(body.toString()) as Field | null;
  return value === null ? undefined : convert(value, unescape);
}

function checkAmount(amount: number): void {
  if (!Number.isSafeInteger(amount)) {
    throw new TypeError("an increment must be a whole number: count in a smaller unit, such as cents");
  }
}

/** The sum of one writer's increments. Nodes count it once, however often it is sent. */
interface Tally {
  writer: string;
  sequence: number;
  total: number;
  since: number;
}

function firstTally(amount: number): Tally {
  return { writer: randomUUID(), sequence: 1, total: amount, since: Date.now() };
}

/** The last acknowledged tallies of a client, by counter. Each is used by one increment at a time. */
export class Writers {
  readonly #idle = new Map<string, Tally[]>();
  readonly #inFlight = new Semaphore(MAX_INCREMENTS_IN_FLIGHT);

  add<T>(names: string[], amount: number, send: (update: object) => Promise<T>): Promise<T> {
    const counter = JSON.stringify(names);
    return this.#inFlight.run(async () => {
      const now = Date.now();
      const last = this.#idle.get(counter)?.pop();
      const isUsable = last && now - last.since <= MAX_WRITER_IDLE_MS && Number.isSafeInteger(last.total + amount);
      const tally = isUsable ? { ...last, sequence: last.sequence + 1, total: last.total + amount } : firstTally(amount);
      // After an error the total is in doubt, so the writer is dropped.
      const result = await send({ tally });
      const idle = this.#idle.get(counter) ?? [];
      this.#idle.delete(counter);
      this.#idle.set(counter, [...idle, { ...tally, since: now }]);
      if (this.#idle.size > MAX_IDLE_COUNTERS) this.#idle.delete(this.#idle.keys().next().value as string);
      return result;
    });
  }
}

abstract class Typed {
  /** @internal */
  protected readonly route: Route;
  /** @internal */
  protected readonly writers: Writers;
  readonly bucket: string;
  readonly key: string;

  /** @internal */
  constructor(route: Route, writers: Writers, bucket: string, key: string) {
    this.route = route;
    this.writers = writers;
    this.bucket = bucket;
    this.key = key;
  }

  /** Deletes the object. Not repeated after a lost response, since that could remove later updates. */
  async delete(): Promise<void> {
    await this.route.send({ method: "DELETE", target: this.target(), atMostOnce: true });
  }

  /** Lets the existing object expire in `ttl` seconds. */
  async expire(ttl: number): Promise<void> {
    await this.route.send({ method: "POST", target: this.target({ renew: ttl }) });
  }

  /** @internal */
  protected target(query: Query = {}): string {
    return target("kv", this.bucket, { key: this.key, ...query });
  }

  /** @internal */
  protected async read(kind: string, isExpected: (value: Field) => boolean, member?: string): Promise<unknown> {
    const path = this.target({ member: member && escape(member) });
    const { status, headers, body } = await this.route.send({ method: "GET", target: path });
    if (status === 404) return undefined;
    const isTyped = headers["content-type"] === "application/vnd.stator+json" || /^-?\d+$/.test(body.toString());
    const value = status === 200 && isTyped ? parse(body) : undefined;
    if (value !== undefined && isExpected(value)) return value;
    throw this.wrongType(kind);
  }

  /** @internal */
  protected async readPage<T>(kind: Kind, empty: T, { limit = DEFAULT_PAGE, after }: PageOptions): Promise<Page<T>> {
    const path = this.target({ limit, after: after || undefined });
    const { status, headers, body } = await this.route.send({ method: "GET", target: path });
    if (status === 404) return { members: empty, next: undefined };
    if (kindOf(body) !== kind) throw this.wrongType(kind);
    return { members: membersOf(body) as T, next: headers["stator-next"] };
  }

  /** @internal */
  protected wrongType(kind: string): RefusedError {
    return new RefusedError(`${this.bucket}/${this.key} is not a ${kind}: use another key`, undefined, "wrong-type");
  }

  /** @internal */
  protected async post(update: object, { atMostOnce = false } = {}): Promise<Field | undefined> {
    const { body } = await this.route.send({
      method: "POST",
      target: this.target(),
      headers: { "content-type": "application/json" },
      body: JSON.stringify(update),
      // Strong buckets promise atomic updates, and these have no id there.
      atMostOnce: atMostOnce || isStrong(this.bucket),
    });
    return parse(body);
  }
}

/** A number whose concurrent increments all count. */
export class Counter extends Typed {
  /** The total; 0 if the counter doesn't exist. */
  async get(): Promise<number> {
    return Number((await this.read("counter", (value) => typeof value === "number")) ?? 0);
  }

  /** Adds exactly once. Returns the total that one replica knows, which is exact only in a strong bucket. */
  async add(amount = 1): Promise<number> {
    checkAmount(amount);
    if (!isStrong(this.bucket)) {
      return Number((await this.writers.add([this.bucket, this.key], amount, (update) => this.post(update))) ?? 0);
    }
    const path = this.target({ add: amount });
    return Number((await this.route.send({ method: "POST", target: path, headers: idempotencyKey() })).body.toString());
  }
}

/** A set of strings that merges itself. */
export class StatorSet extends Typed {
  /** All members. */
  async get(): Promise<Set<string>> {
    return new Set((await this.read("set", Array.isArray)) as string[] | undefined);
  }

  /** About `limit` members, in no particular order. Even a page before the last may be empty. */
  page(options: PageOptions = {}): Promise<Page<Set<string>>> {
    return this.readPage("set", new Set<string>(), options);
  }

  /** Whether this is a member, without reading the others. */
  async has(member: string): Promise<boolean> {
    return (await this.read("set", (value) => typeof value === "boolean", member)) !== undefined;
  }

  /** Inserts members. An insertion wins over a concurrent removal. */
  async add(...members: string[]): Promise<void> {
    if (members.length > 0) await this.post({ insert: members.map(escape) });
  }

  async remove(...members: string[]): Promise<void> {
    if (members.length > 0) await this.post({ remove: members.map(escape) });
  }
}

function isMap(value: Field | undefined): value is Record<string, Field> {
  return typeof value === "object" && !Array.isArray(value);
}

/** Named fields, each of which merges by its own type. */
export class StatorMap extends Typed {
  /** All fields. */
  async get(): Promise<Record<string, Field>> {
    return ((await this.read("map", isMap)) ?? {}) as Record<string, Field>;
  }

  /** About `limit` fields, in no particular order. Even a page before the last may be empty. */
  page(options: PageOptions = {}): Promise<Page<Record<string, Field>>> {
    return this.readPage("map", {}, options);
  }

  /** One field, without reading the others. */
  field(name: string): Promise<Field | undefined> {
    return this.read("map", () => true, name) as Promise<Field | undefined>;
  }

  /** Replaces these fields, and keeps the others. */
  async set(fields: Record<string, Field>): Promise<void> {
    await this.#update(Object.entries(fields).map(([name, value]) => [name, { set: convert(value, escape) }]));
  }

  async remove(...names: string[]): Promise<void> {
    await this.#update(names.map((name) => [name, null]));
  }

  /** Adds to a field, never twice, and returns the total that one replica knows. */
  async add(name: string, amount = 1): Promise<number> {
    checkAmount(amount);
    const send = async (update: object, atMostOnce: boolean): Promise<number> => {
      const fields = await this.post({ fields: { [escape(name)]: update } }, { atMostOnce });
      return isMap(fields) ? Number(fields[name] ?? 0) : 0;
    };
    if (!isStrong(this.bucket)) {
      try {
        // A deleted or expired map forgets its ids, so a running tally would bring its old total back.
        return await send({ tally: firstTally(amount) }, false);
      } catch (error) {
        if (!(error instanceof RefusedError && error.code === "too-many-entries")) throw error;
      }
    }
    return send({ add: amount }, true);
  }

  async #update(updates: [string, object | null][]): Promise<void> {
    if (updates.length === 0) return;
    await this.post({ fields: Object.fromEntries(updates.map(([name, update]) => [escape(name), update])) });
  }
}

function bound(score: number | undefined, isExcluded = false): string | undefined {
  return score === undefined ? undefined : `${isExcluded ? "(" : ""}${writeScore(score)}`;
}

/** Strings that are ordered by their scores. */
export class SortedSet extends Typed {
  /** Up to `limit` members with their scores from `min` to `max`, ordered by score and then by name. */
  async byScore(options: ScoreOptions = {}): Promise<Page<[member: string, score: number][]>> {
    const path = this.target({
      order: options.descending ? "desc" : "asc",
      min: bound(options.min, options.excludeMin),
      max: bound(options.max, options.excludeMax),
      limit: options.limit ?? DEFAULT_PAGE,
      after: options.after || undefined,
    });
    const { status, headers, body } = await this.route.send({ method: "GET", target: path });
    const found = status === 404 ? [] : (JSON.parse(body.toString()) as { member: string; score: number | string }[]);
    return { members: found.map(({ member, score }) => [unescape(member), readScore(score)]), next: headers["stator-next"] };
  }

  /** About `limit` scores by name, in no particular order. Even a page before the last may be empty. */
  page(options: PageOptions = {}): Promise<Page<Record<string, number>>> {
    return this.readPage("sorted set", {}, options);
  }

  /** Inserts these members or replaces their scores, and keeps the others. */
  async set(scores: Record<string, number>): Promise<void> {
    await this.#update(Object.entries(scores).map(([member, score]) => [member, writeScore(score)]));
  }

  async remove(...members: string[]): Promise<void> {
    await this.#update(members.map((member) => [member, null]));
  }

  async #update(updates: [string, number | string | null][]): Promise<void> {
    if (updates.length === 0) return;
    await this.post({ scores: Object.fromEntries(updates.map(([member, score]) => [escape(member), score])) });
  }
}
