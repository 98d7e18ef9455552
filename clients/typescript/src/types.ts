// Counters, sets and maps.

import { randomUUID } from "node:crypto";

import {
  convertFields,
  decodeField,
  encodeField,
  encodeNumber,
  entriesOf,
  escape,
  type ExactField,
  type Field,
  type Kind,
  kindOf,
  MEDIA_TYPE,
  membersOf,
  type NewField,
  readScore,
  unescape,
  writeScore,
} from "./documents.js";
import { renewalOf } from "./duration.js";
import { PrecisionError, RefusedError } from "./errors.js";
import { asNumber, PreciseNumber, stringify } from "./json.js";
import { type Query, type Route, target } from "./route.js";
import { Semaphore } from "./semaphore.js";
import { isStrong } from "./strong.js";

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

export interface ScoreRange {
  min?: number;
  max?: number;
  excludeMin?: boolean;
  excludeMax?: boolean;
}

export interface ScoreOptions extends PageOptions, ScoreRange {
  descending?: boolean;
  /** The number of members to skip. */
  offset?: number;
}

/** Each needs a writer id, of which a counter remembers 1,000. */
const MAX_INCREMENTS_IN_FLIGHT = 32;
const MAX_IDLE_COUNTERS = 10_000;
/** Half of the time for which nodes accept an id; the rest is for retries. */
const MAX_WRITER_IDLE_MS = 300_000;
const DEFAULT_PAGE = 100;

type Total = number | bigint | PreciseNumber;

function isTotal(value: ExactField | undefined): value is Total {
  return typeof value === "number" || typeof value === "bigint" || value instanceof PreciseNumber;
}

function checkAmount(amount: number | bigint): void {
  if (typeof amount === "bigint" || Number.isSafeInteger(amount)) return;
  if (Number.isInteger(amount)) throw new TypeError("an increment beyond 2^53 may be rounded already: pass a bigint");
  throw new TypeError("an increment must be a whole number: count in a smaller unit, such as cents");
}

function toNumber(total: Total, advice: string): number {
  if (Math.abs(Number(total)) <= Number.MAX_SAFE_INTEGER) return Number(total);
  throw new PrecisionError(`the total ${String(total)} is too large for a number: ${advice}`, String(total));
}

function toBigInt(total: Total, advice: string): bigint {
  if (typeof total === "bigint" || Number.isInteger(total)) return BigInt(total as number | bigint);
  throw new PrecisionError(`the total ${String(total)} is not a whole number: ${advice}`, String(total));
}

/** The total after an increment, in the type of its amount. */
function totalAfter(amount: number | bigint, field: ExactField | undefined): number | bigint {
  const total = isTotal(field) ? field : 0;
  if (typeof amount === "bigint") return toBigInt(total, "the increment was applied, but pass a number next time");
  return toNumber(total, "the increment was applied, but pass a bigint next time");
}

/** The sum of one writer's increments. Nodes count it once, however often it is sent. */
interface Tally {
  writer: string;
  sequence: number;
  total: bigint;
  since: number;
}

function firstTally(amount: bigint): Tally {
  return { writer: randomUUID(), sequence: 1, total: amount, since: Date.now() };
}

function updateOf(tally: Tally): object {
  return { tally: { ...tally, total: asNumber(tally.total) } };
}

/** The last acknowledged tallies of a client, by counter. Each is used by one increment at a time. */
export class Writers {
  readonly #idle = new Map<string, Tally[]>();
  readonly #inFlight = new Semaphore(MAX_INCREMENTS_IN_FLIGHT);

  add<T>(names: string[], amount: bigint, send: (update: object) => Promise<T>): Promise<T> {
    const counter = JSON.stringify(names);
    return this.#inFlight.run(async () => {
      let now = Date.now();
      const last = this.#idle.get(counter)?.pop();
      const isUsable = last && now - last.since <= MAX_WRITER_IDLE_MS && Number.isSafeInteger(Number(last.total + amount));
      let tally = isUsable ? { ...last, sequence: last.sequence + 1, total: last.total + amount } : firstTally(amount);
      // After an error the total is in doubt, so the writer is dropped.
      const result = await send(updateOf(tally)).catch((error: unknown) => {
        if (!(isUsable && error instanceof RefusedError && error.code === "typed-invalid")) throw error;
        // A drop or a restore has ended this writer. Nothing was written, so a new one can't count twice.
        tally = firstTally(amount);
        now = tally.since;
        return send(updateOf(tally));
      });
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

  /** Lets the existing object expire in `ttl` seconds, in `ttlMs` milliseconds, or never. */
  async expire(ttl: number | { ttlMs: number } | "never"): Promise<void> {
    await this.route.send({ method: "POST", target: this.target({ renew: renewalOf(ttl) }) });
  }

  /** @internal */
  protected target(query: Query = {}): string {
    return target("kv", this.bucket, { key: this.key, ...query });
  }

  /** @internal */
  protected async read(kind: string, isExpected: (value: ExactField) => boolean, member?: string): Promise<unknown> {
    const path = this.target({ member: member && escape(member) });
    const { status, headers, body } = await this.route.send({ method: "GET", target: path });
    if (status === 404) return undefined;
    const isTyped = headers["content-type"] === MEDIA_TYPE || /^-?\d+$/.test(body.toString());
    const value = status === 200 && isTyped ? decodeField(body) : undefined;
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
  protected async post(update: object, { atMostOnce = false, isTally = false } = {}): Promise<ExactField | undefined> {
    const { body } = await this.route.send({
      method: "POST",
      target: this.target(),
      headers: { "content-type": "application/json" },
      body: stringify(update),
      // Strong buckets promise atomic updates, and these have no id there.
      atMostOnce: atMostOnce || isStrong(this.bucket),
      harmlessIfLate: isTally,
      members: Object.values(update).flatMap((part: object) => Object.keys(part)).length,
    });
    return decodeField(body);
  }
}

/** A number whose concurrent increments all count. */
export class Counter extends Typed {
  /** The total; 0 if the counter doesn't exist. Throws `PrecisionError` beyond 2^53. */
  async get(): Promise<number> {
    return toNumber(await this.#total(), "use getBigInt");
  }

  /** Like `get`, for a total of any size. */
  async getBigInt(): Promise<bigint> {
    return toBigInt(await this.#total(), "use get");
  }

  /** Adds exactly once. Returns the total that one replica knows, which is exact only in a strong bucket. */
  add(amount: bigint): Promise<bigint>;
  add(amount?: number): Promise<number>;
  async add(amount: number | bigint = 1): Promise<number | bigint> {
    checkAmount(amount);
    if (!isStrong(this.bucket)) {
      const names = [this.bucket, this.key];
      try {
        const total = await this.writers.add(names, BigInt(amount), (update) => this.post(update, { isTally: true }));
        return totalAfter(amount, total);
      } catch (error) {
        // Each failed increment has used up an id.
        if (!(error instanceof RefusedError && error.code === "too-many-entries")) throw error;
      }
      return totalAfter(amount, await this.post({ add: asNumber(amount) }, { atMostOnce: true }));
    }
    const path = this.target({ add: String(amount) });
    const { body } = await this.route.send({ method: "POST", target: path, needsId: true });
    return totalAfter(amount, decodeField(body));
  }

  async #total(): Promise<Total> {
    return ((await this.read("counter", isTotal)) ?? 0) as Total;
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

function isMap(value: ExactField | undefined): value is Record<string, ExactField> {
  return typeof value === "object" && !Array.isArray(value) && !isTotal(value);
}

function fieldOf(fields: ExactField | undefined, name: string): ExactField | undefined {
  return isMap(fields) && Object.hasOwn(fields, name) ? fields[name] : undefined;
}

/** Named fields, each of which merges by its own type. */
export class StatorMap<F = Field> extends Typed {
  readonly #convert: (field: ExactField) => F;

  /** @internal */
  constructor(route: Route, writers: Writers, bucket: string, key: string, convert: (field: ExactField) => F) {
    super(route, writers, bucket, key);
    this.#convert = convert;
  }

  /** All fields. */
  async get(): Promise<Record<string, F>> {
    return convertFields(((await this.read("map", isMap)) ?? {}) as Record<string, ExactField>, this.#convert);
  }

  /** About `limit` fields, in no particular order. Even a page before the last may be empty. */
  async page(options: PageOptions = {}): Promise<Page<Record<string, F>>> {
    const { members, next } = await this.readPage("map", {}, options);
    return { members: convertFields(members, this.#convert), next };
  }

  /** One field, without reading the others. */
  async field(name: string): Promise<F | undefined> {
    const field = (await this.read("map", () => true, name)) as ExactField | undefined;
    return field === undefined ? undefined : this.#convert(field);
  }

  /** Replaces these fields, and keeps the others. */
  async set(fields: Record<string, NewField> | ReadonlyMap<string, NewField>): Promise<void> {
    await this.#update(entriesOf(fields).map(([name, value]) => [name, { set: encodeField(value) }]));
  }

  async remove(...names: string[]): Promise<void> {
    await this.#update(names.map((name) => [name, null]));
  }

  /** Adds to a field, never twice, and returns the total that one replica knows. */
  add(name: string, amount: bigint): Promise<bigint>;
  add(name: string, amount?: number): Promise<number>;
  async add(name: string, amount: number | bigint = 1): Promise<number | bigint> {
    checkAmount(amount);
    const send = async (update: object): Promise<number | bigint> => {
      const isTally = "tally" in update;
      const fields = await this.post({ fields: { [escape(name)]: update } }, { atMostOnce: !isTally, isTally });
      return totalAfter(amount, fieldOf(fields, name));
    };
    if (!isStrong(this.bucket)) {
      try {
        // A deleted or expired map forgets its ids, so a running tally would bring its old total back.
        return await send(updateOf(firstTally(BigInt(amount))));
      } catch (error) {
        if (!(error instanceof RefusedError && error.code === "too-many-entries")) throw error;
      }
    }
    return send({ add: asNumber(amount) });
  }

  async #update(updates: [string, object | null][]): Promise<void> {
    if (updates.length === 0) return;
    await this.post({ fields: Object.fromEntries(updates.map(([name, update]) => [escape(name), update])) });
  }
}

function bound(score: number | undefined, isExcluded = false): string | undefined {
  return score === undefined ? undefined : `${isExcluded ? "(" : ""}${writeScore(score)}`;
}

function bounds({ min, max, excludeMin, excludeMax }: ScoreRange): Query {
  return { min: bound(min, excludeMin), max: bound(max, excludeMax) };
}

/** Strings that are ordered by their scores. */
export class SortedSet extends Typed {
  /** Up to `limit` members with their scores from `min` to `max`, ordered by score and then by name. */
  async byScore(options: ScoreOptions = {}): Promise<Page<[member: string, score: number][]>> {
    const path = this.target({
      order: options.descending ? "desc" : "asc",
      ...bounds(options),
      offset: options.offset || undefined,
      limit: options.limit ?? DEFAULT_PAGE,
      after: options.after || undefined,
    });
    const { status, headers, body } = await this.route.send({ method: "GET", target: path });
    const found = status === 404 ? [] : (JSON.parse(body.toString()) as { member: string; score: number | string }[]);
    return { members: found.map(({ member, score }) => [unescape(member), readScore(score)]), next: headers["stator-next"] };
  }

  /** The number of members with a score from `min` to `max`. */
  async count(range: ScoreRange = {}): Promise<number> {
    const path = this.target({ count: true, ...bounds(range) });
    const { status, body } = await this.route.send({ method: "GET", target: path });
    return status === 404 ? 0 : Number(body.toString());
  }

  /** The member's position, counted from 0; undefined if it is missing. */
  async rank(member: string, { descending = false }: { descending?: boolean } = {}): Promise<number | undefined> {
    const path = this.target({ rank: escape(member), order: descending ? "desc" : "asc" });
    const { status, body } = await this.route.send({ method: "GET", target: path });
    return status === 404 ? undefined : (JSON.parse(body.toString()) as { rank: number }).rank;
  }

  /** The member's score; undefined if it is missing. */
  async score(member: string): Promise<number | undefined> {
    const isScore = (value: ExactField): boolean => typeof value === "string" && value !== "" && !Number.isNaN(readScore(value));
    const score = (await this.read("sorted set", isScore, member)) as string | undefined;
    return score === undefined ? undefined : readScore(score);
  }

  /** Adds to a score, never twice, and returns the score that one replica knows. */
  async add(member: string, amount = 1): Promise<number> {
    // Increments of scores have no id.
    const result = await this.post({ scores: { [escape(member)]: { add: encodeNumber(amount) } } }, { atMostOnce: true });
    const score = fieldOf(fieldOf(result, "$scores"), member);
    return typeof score === "string" ? readScore(score) : Number(score);
  }

  /** About `limit` scores by name, in no particular order. Even a page before the last may be empty. */
  page(options: PageOptions = {}): Promise<Page<Record<string, number>>> {
    return this.readPage("sorted set", {}, options);
  }

  /** Inserts these members or replaces their scores, and keeps the others. */
  async set(scores: Record<string, number> | ReadonlyMap<string, number>): Promise<void> {
    await this.#update(entriesOf(scores).map(([member, score]) => [member, writeScore(score)]));
  }

  async remove(...members: string[]): Promise<void> {
    await this.#update(members.map((member) => [member, null]));
  }

  async #update(updates: [string, number | string | null][]): Promise<void> {
    if (updates.length === 0) return;
    await this.post({ scores: Object.fromEntries(updates.map(([member, score]) => [escape(member), score])) });
  }
}
