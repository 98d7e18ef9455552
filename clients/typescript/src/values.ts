// Values, their encodings and their siblings.

import { types } from "node:util";

import { DecodeError, SiblingsError } from "./errors.js";
import { parse, stringify } from "./json.js";
import { wellFormed } from "./unicode.js";

/** Turns siblings, oldest first, into one value. */
export type Merge<T> = (values: T[]) => T;

/** Converts the values of a bucket to and from bytes. */
export interface Codec<T> {
  contentType: string;
  encode(value: T): Uint8Array | string;
  decode(bytes: Uint8Array): T;
}

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export const TEXT: Codec<string> = {
  contentType: "text/plain; charset=utf-8",
  encode: (value) => value,
  decode: (bytes) => utf8.decode(bytes),
};

export const BYTES: Codec<Uint8Array> = {
  contentType: "application/octet-stream",
  // A copy, since the caller may reuse its buffer before the request is sent.
  encode: (value) => (ArrayBuffer.isView(value) ? Buffer.copyBytesFrom(value) : value),
  decode: (bytes) => bytes,
};

export function json<T>(): Codec<T> {
  return {
    contentType: "application/json",
    encode: stringify,
    // An application's `toJSON` would change a stored number that an update writes back as a bigint.
    decode: (bytes) => parse(utf8.decode(bytes), { bigints: !("toJSON" in BigInt.prototype) }) as T,
  };
}

export function encode<T>(codec: Codec<T>, value: T): Uint8Array {
  const encoded: unknown = codec.encode(value);
  if (typeof encoded === "string") return Buffer.from(wellFormed(encoded));
  if (types.isUint8Array(encoded)) return encoded;
  throw new TypeError("the codec must turn the value into a string or a Uint8Array: pass a value of the bucket's type");
}

/** A merge function that keeps the sibling written last. */
export function latest<T>(values: T[]): T {
  return values.at(-1) as T;
}

export interface Format<T> {
  codec: Codec<T>;
  merge: Merge<T> | undefined;
}

export interface Sibling {
  /** In base64 if it is text. */
  value: string | Buffer | null;
  content_type?: string | null;
  meta?: Record<string, string>;
  written_at: string;
  expires_at?: string;
  deleted?: boolean;
}

/** The state of a key, as one read saw it. Values are decoded on first use. */
export class Entry<T> {
  readonly #format: Format<T>;
  #values: T[] | undefined;

  constructor(
    format: Format<T>,
    readonly key: string,
    readonly raw: Uint8Array[],
    /** A write with this context replaces these values. */
    readonly context: string,
    /** The version of a strong key; 0 if it has no value, in other buckets, and in the feed. */
    readonly version: number,
    /** When the last of the values expires (RFC 3339), if all do. */
    readonly expires: string | undefined,
  ) {
    this.#format = format;
  }

  /** All siblings, oldest first. Empty if the key has no value. */
  get values(): T[] {
    try {
      return (this.#values ??= this.raw.map((bytes) => this.#format.codec.decode(bytes)));
    } catch (error) {
      const advice = "open its bucket with another codec, such as TEXT, or use .raw";
      throw new DecodeError(`the value of '${this.key}' can't be decoded (${String(error)}): ${advice}`);
    }
  }

  /** The value, merged if there are siblings. */
  get value(): T | undefined {
    if (this.raw.length <= 1) return this.values[0];
    if (this.#format.merge) return this.#format.merge(this.values);
    throw new SiblingsError(`the key has ${this.raw.length} concurrent values: pass a merge function, or use .values`);
  }
}

/** The siblings that have a value, oldest first. */
export function liveSiblings(siblings: Sibling[]): Sibling[] {
  return siblings.filter(({ deleted }) => !deleted).sort((a, b) => Date.parse(a.written_at) - Date.parse(b.written_at));
}

export function entryOf<T>(format: Format<T>, key: string, siblings: Sibling[], context: string, version = 0): Entry<T> {
  const live = liveSiblings(siblings);
  const expiries = live.map((sibling) => sibling.expires_at);
  const raw = live.map(({ value }) => (Buffer.isBuffer(value) ? value : Buffer.from(value ?? "", "base64")));
  return new Entry(format, key, raw, context, version, expiries.every(Boolean) ? expiries.sort().at(-1) : undefined);
}
