// Typed values as JSON, and collections that arrive in pages.

import { PrecisionError } from "./errors.js";
import { asNumber, decimalOf, parse, PreciseNumber, printsAs, tagOf } from "./json.js";
import { bytesOfText, hasEscapedBytes, textOf, wellFormed } from "./unicode.js";
import type { Sibling } from "./values.js";

export type Field = string | number | boolean | string[] | { [name: string]: Field };
/** A number is a bigint or a `PreciseNumber` only if a `number` can't hold it. */
export type ExactField = string | number | bigint | PreciseNumber | boolean | string[] | { [name: string]: ExactField };
export type NewField = ExactField | ReadonlySet<string> | ReadonlyMap<string, NewField> | { [name: string]: NewField };
export type Kind = "set" | "map" | "sorted set";

/** The values of an object in a line of a listing or of the feed. */
export interface Current {
  values: Sibling[];
  context?: string | null;
  etag?: string;
  /** The type of a collection whose members are left out. */
  paged?: Kind;
}

export const MEDIA_TYPE = "application/vnd.stator+json";
const ESCAPE = "base64:";
const MAX_DECIMALS = 18;
const RESERVED = ["$min", "$max", "$distinct", "$sketch", "$scores"];
const BRACKETS = { set: ["[", "]"], "sorted set": ['{"$scores":{', "}}"], map: ["{", "}"] } as const;

export function escape(text: unknown): string {
  if (typeof text !== "string") {
    throw new TypeError(`a value of type ${tagOf(text)} can't be a member or the name of a field: convert it to a string`);
  }
  const isPlain = !hasEscapedBytes(text) && !wellFormed(text).startsWith(ESCAPE) && !RESERVED.includes(text);
  return isPlain ? text : ESCAPE + bytesOfText(text).toString("base64");
}

function bytesOf(text: string): Buffer {
  return text.startsWith(ESCAPE) ? Buffer.from(text.slice(ESCAPE.length), "base64") : Buffer.from(text);
}

export function unescape(text: string): string {
  return text.startsWith(ESCAPE) ? textOf(bytesOf(text)) : text;
}

function unescapeField(value: ExactField): ExactField {
  if (Array.isArray(value)) return value.map(unescape);
  if (typeof value === "string") return unescape(value);
  if (typeof value !== "object" || value instanceof PreciseNumber) return value;
  return Object.fromEntries(Object.entries(value).map(([name, field]) => [unescape(name), unescapeField(field)]));
}

export function decodeField(document: Buffer): ExactField | undefined {
  const value = parse(document.toString()) as ExactField | null;
  return value === null ? undefined : unescapeField(value);
}

/** Converts to a `Field`, or throws if that would round an integer. */
export function plainField(value: ExactField): Field {
  // Nodes add decimals exactly, so an ordinary sum such as 1.1 * 3 + 5 has more digits than a number.
  if (value instanceof PreciseNumber) return value.valueOf();
  if (typeof value === "bigint") {
    const number = Number(value);
    const text = String(value);
    // A large double may be stored as its exact value or as its shortest text.
    if (BigInt(number) === value || printsAs(number, text)) return number;
    throw new PrecisionError(`a number can't hold ${text}: use exactMap, or the option exact of changes`, text);
  }
  return typeof value !== "object" || Array.isArray(value) ? value : convertFields(value, plainField);
}

export function convertFields<F>(fields: Record<string, ExactField>, convert: (field: ExactField) => F): Record<string, F> {
  return Object.fromEntries(Object.entries(fields).map(([name, field]) => [name, convert(field)]));
}

/** Refuses a number that a counter would cut. */
export function encodeNumber(number: number | PreciseNumber): number | PreciseNumber {
  if (!Number.isFinite(number.valueOf())) throw new TypeError(`${String(number)} is not a finite number: store it as text`);
  if (decimalOf(String(number)).exponent < -MAX_DECIMALS) {
    const advice = "round it, or store it as text";
    throw new TypeError(`${String(number)} has more than ${MAX_DECIMALS} decimals, which would be cut: ${advice}`);
  }
  // The shortest text of a large double isn't its exact value.
  return typeof number === "number" && Math.abs(number) > Number.MAX_SAFE_INTEGER ? asNumber(BigInt(number)) : number;
}

/** The entries of a `Map` or of an object. */
export function entriesOf<T>(members: Readonly<Record<string, T>> | ReadonlyMap<string, T>): [string, T][] {
  const tag = tagOf(members);
  if (tag === "Map") return [...(members as ReadonlyMap<string, T>)];
  if (tag === "Object") return Object.entries(members as Record<string, T>);
  throw new TypeError(`a value of type ${tag} has no named members: pass an object or a Map`);
}

/** Refuses a value that a map has no type for, or would change. */
export function encodeField(value: unknown): unknown {
  if (typeof value === "string") return escape(value);
  if (typeof value === "boolean") return value;
  if (typeof value === "bigint") return asNumber(value);
  if (typeof value === "number" || value instanceof PreciseNumber) return encodeNumber(value);
  const tag = tagOf(value);
  if (tag === "Object" || tag === "Map") {
    const isData = ([, field]: [string, unknown]): boolean => field !== undefined && typeof field !== "function";
    const fields = entriesOf(value as Record<string, unknown>).filter(isData);
    return Object.fromEntries(fields.map(([name, field]) => [escape(name), encodeField(field)]));
  }
  if (tag !== "Array" && tag !== "Set") {
    throw new TypeError(`a field can't hold a value of type ${tag}: convert it to a string, a number, a Set or an object`);
  }
  const members = Array.from(value as Iterable<unknown>, escape);
  if (tag === "Array" && !isAscending(members.map(bytesOf))) {
    const advice = "pass a Set, or store it as JSON text";
    throw new TypeError(`an array in a map is a set, so it would lose its order or its duplicates: ${advice}`);
  }
  return members;
}

function isAscending(members: Buffer[]): boolean {
  return members.every((member, index) => (members[index + 1]?.compare(member) ?? 1) > 0);
}

/** JSON has no number for an infinite score. */
export function writeScore(score: number): number | string {
  if (Number.isNaN(score)) throw new TypeError("NaN can't be a score: use a number");
  // Plain JavaScript may pass a bigint.
  if (typeof score === "bigint" && BigInt(Number(score)) !== score) {
    throw new TypeError(`a score is a double, so ${String(score)} would be rounded: use a smaller number, or convert it yourself`);
  }
  return Number.isFinite(score) ? score : String(score).replace("Infinity", "inf");
}

export function readScore(score: number | string): number {
  return typeof score === "number" ? score : Number(score.replace(/inf(inity)?/i, "Infinity"));
}

export function kindOf(document: Buffer): Kind | undefined {
  const start = document.toString("utf8", 0, BRACKETS["sorted set"][0].length);
  return (["set", "sorted set", "map"] as const).find((kind) => start.startsWith(BRACKETS[kind][0]));
}

/** The names in a set, the fields of a map, or the scores of a sorted set by name. */
export function membersOf(document: Buffer): Set<string> | Record<string, ExactField> {
  if (kindOf(document) === "map") return decodeField(document) as Record<string, ExactField>;
  const value: unknown = JSON.parse(document.toString());
  if (Array.isArray(value)) return new Set(value.map(unescape));
  const scores = Object.entries((value as { $scores: Record<string, number | string> }).$scores);
  return Object.fromEntries(scores.map(([name, score]) => [unescape(name), readScore(score)]));
}

/** Completes a line that is `paged`. It joins the pages as text, so that no number is rounded. */
export class Assembly<L extends Current> {
  readonly #parts: string[] = [];

  constructor(
    readonly line: L,
    readonly kind: Kind,
  ) {}

  get isEmpty(): boolean {
    return this.#parts.length === 0;
  }

  add(page: Buffer): void {
    const [start, end] = BRACKETS[this.kind];
    const part = page.toString().slice(start.length, -end.length);
    if (part) this.#parts.push(part);
  }

  /** Those of the line, with the members so far. */
  values(): Sibling[] {
    const [start, end] = BRACKETS[this.kind];
    let whole = start + this.#parts.join() + end;
    if (this.kind === "set") {
      // In the order of a set that is read at once.
      const names = (JSON.parse(whole) as string[]).map((name) => ({ name, bytes: bytesOf(name) }));
      whole = JSON.stringify(names.sort((a, b) => a.bytes.compare(b.bytes)).map(({ name }) => name));
    }
    const value = Buffer.from(whole);
    return this.line.values.map((sibling) => ({ ...sibling, value: sibling.value ?? value }));
  }
}
