// JSON that keeps a value exactly or refuses it.

import { randomUUID } from "node:crypto";
import { types } from "node:util";

const NUMBER = /^-?(0|[1-9]\d*)(?:\.(\d+))?(?:[eE]([+-]?\d+))?$/;
/** A double holds every number with up to 15 digits and an exponent of up to two. */
const MAYBE_INEXACT = /\d[\d.]{15}|\d[eE][+-]?\d{3}/;

/** A stored decimal that no `number` equals. Arithmetic uses the nearest one, but it is written back with all digits. */
export class PreciseNumber extends Number {
  constructor(readonly text: string) {
    super(text);
    if (!NUMBER.test(text)) throw new TypeError(`"${text}" is not a number: write it as in JSON`);
  }

  override toString(radix?: number): string {
    return radix === undefined ? this.text : super.toString(radix);
  }

  /** Lets `JSON.stringify` treat an integer like a bigint, if the application has defined how. */
  toJSON(name?: string): unknown {
    const integer = (/[.eE]/.test(this.text) ? {} : BigInt(this.text)) as { toJSON?: (name?: string) => unknown };
    return integer.toJSON ? integer.toJSON(name) : this.valueOf();
  }
}

/** The magnitude of a number in JSON, as `digits` times ten to the `exponent`, without needless zeros. */
export function decimalOf(text: string): { digits: string; exponent: number } {
  const [, whole = "", fraction = "", power = "0"] = NUMBER.exec(text) ?? [];
  const padded = (whole + fraction).replace(/^0+/, "");
  let end = padded.length;
  while (padded[end - 1] === "0") end--;
  return { digits: padded.slice(0, end), exponent: end && Number(power) - fraction.length + padded.length - end };
}

function parseNumber(text: string, bigints = true): number | bigint | PreciseNumber {
  const number = Number(text);
  if (/[.eE]/.test(text)) return printsAs(number, text) ? number : new PreciseNumber(text);
  if (Number.isSafeInteger(number)) return number;
  return bigints ? BigInt(text) : new PreciseNumber(text);
}

/** Whether the shortest text of `number` has the same magnitude as `text`. */
export function printsAs(number: number, text: string): boolean {
  if (String(number) === text) return true;
  const [stored, held] = [decimalOf(text), decimalOf(String(number))];
  return stored.digits === held.digits && stored.exponent === held.exponent;
}

/** The position after the closing quote of a string in valid JSON. */
function endOfString(document: string, start: number): number {
  for (let end = document.indexOf('"', start); ; end = document.indexOf('"', end + 1)) {
    let backslashes = 0;
    while (document[end - backslashes - 1] === "\\") backslashes++;
    if (backslashes % 2 === 0) return end + 1;
  }
}

/** Like `JSON.parse`, with a `PreciseNumber` for what would be rounded. With `bigints`, an unsafe integer is a bigint. */
export function parse(document: string, { bigints = true } = {}): unknown {
  const rounded: unknown = JSON.parse(document);
  if (!MAYBE_INEXACT.test(document)) return rounded;
  // In Node.js 20 a reviver can't see a number's text, so those numbers pass through it as marked strings.
  const mark = randomUUID();
  const tokens = /"|-?\d[\d.eE+-]*/g;
  let [marked, copied] = ["", 0];
  for (let match = tokens.exec(document); match; match = tokens.exec(document)) {
    const [token] = match;
    if (token === '"') {
      tokens.lastIndex = endOfString(document, tokens.lastIndex);
    } else if (MAYBE_INEXACT.test(token) && typeof parseNumber(token) !== "number") {
      marked += `${document.slice(copied, match.index)}"${mark}${token}"`;
      copied = tokens.lastIndex;
    }
  }
  if (copied === 0) return rounded;
  return JSON.parse(marked + document.slice(copied), (_, value: unknown) =>
    typeof value === "string" && value.startsWith(mark) ? parseNumber(value.slice(mark.length), bigints) : value,
  );
}

/** Such as "Object", "Set" or "Date", also for a value from another realm. */
export function tagOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

function refusal(what: string, name: string, advice: string): TypeError {
  return new TypeError(`JSON can't hold ${what}${name && ` (at "${name}")`}: ${advice}`);
}

function writeNumber(number: number, name: string): string {
  if (!Number.isFinite(number)) throw refusal(String(number), name, "use null or a string");
  if (Object.is(number, -0)) return "-0.0";
  // Plain digits would be read back as a bigint.
  return Math.abs(number) > Number.MAX_SAFE_INTEGER ? number.toExponential() : String(number);
}

function writeObject(object: object, name: string, ancestors: Set<object>): string {
  if (Array.isArray(object)) {
    const items = Array.from(object, (item, index) => {
      const text = write(item, String(index), ancestors);
      if (text === undefined) throw refusal("undefined in an array", name, "use null");
      return text;
    });
    return `[${items.join()}]`;
  }
  const [tag, entries] = [tagOf(object), Object.entries(object)];
  // Their content isn't in their properties.
  if (tag !== "Object" && (entries.length === 0 || Symbol.iterator in object || tag === "Error")) {
    throw refusal(`a value of type ${tag}`, name, "convert it to an array, a plain object or a string");
  }
  const members: string[] = [];
  for (const [key, value] of entries) {
    const text = typeof value === "function" ? undefined : write(value, key, ancestors);
    if (text !== undefined) members.push(`${JSON.stringify(key)}:${text}`);
  }
  return `{${members.join()}}`;
}

function write(value: unknown, name: string, ancestors: Set<object>): string | undefined {
  const mayConvert = (typeof value === "object" && !(value instanceof PreciseNumber)) || typeof value === "bigint";
  if (mayConvert && typeof (value as { toJSON?: unknown } | null)?.toJSON === "function") {
    if (types.isDate(value) && Number.isNaN(value.getTime())) throw refusal("an invalid Date", name, "use null");
    value = (value as { toJSON(name: string): unknown }).toJSON(name);
  }
  if (value instanceof PreciseNumber) return value.text;
  if (typeof value === "object" && types.isBoxedPrimitive(value)) value = (value as object).valueOf();
  switch (typeof value) {
    case "undefined":
      return undefined;
    case "string":
      return JSON.stringify(value);
    case "number":
      return writeNumber(value, name);
    case "bigint":
    case "boolean":
      return String(value);
    case "object": {
      if (value === null) return "null";
      if (ancestors.has(value)) throw refusal("a value that contains itself", name, "remove the cycle");
      const text = writeObject(value, name, ancestors.add(value));
      ancestors.delete(value);
      return text;
    }
    default:
      throw refusal(`a ${typeof value}`, name, "leave it out");
  }
}

/** For the protocol's own numbers, which an application's `BigInt.prototype.toJSON` must not change. */
export function asNumber(integer: number | bigint): PreciseNumber {
  return new PreciseNumber(String(integer));
}

/** Like `JSON.stringify`, but writes bigints, and throws where that would lose a value. */
export function stringify(value: unknown): string {
  const text = write(value, "", new Set());
  if (text === undefined) throw new TypeError("undefined can't be stored: return a value, or delete the key");
  return text;
}
