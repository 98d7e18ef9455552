// Typed values as JSON, and collections that arrive in pages.

import type { Sibling } from "./values.js";

export type Field = string | number | boolean | string[] | { [name: string]: Field };
export type Kind = "set" | "map" | "sorted set";

/** The values of an object in a line of a listing or of the feed. */
export interface Current {
  values: Sibling[];
  context?: string | null;
  etag?: string;
  /** The type of a collection whose members are left out. */
  paged?: Kind;
}

const ESCAPE = "base64:";
const RESERVED = ["$min", "$max", "$distinct", "$sketch", "$scores"];
const BRACKETS = { set: ["[", "]"], "sorted set": ['{"$scores":{', "}}"], map: ["{", "}"] } as const;

export function escape(text: string): string {
  return text.startsWith(ESCAPE) || RESERVED.includes(text) ? ESCAPE + Buffer.from(text).toString("base64") : text;
}

function bytesOf(text: string): Buffer {
  return text.startsWith(ESCAPE) ? Buffer.from(text.slice(ESCAPE.length), "base64") : Buffer.from(text);
}

export function unescape(text: string): string {
  return text.startsWith(ESCAPE) ? bytesOf(text).toString() : text;
}

export function convert(value: Field, text: (text: string) => string): Field {
  if (Array.isArray(value)) return value.map(text);
  if (typeof value === "string") return text(value);
  if (typeof value !== "object") return value;
  return Object.fromEntries(Object.entries(value).map(([name, field]) => [text(name), convert(field, text)]));
}

/** JSON has no number for an infinite score. */
export function writeScore(score: number): number | string {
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
export function membersOf(document: Buffer): Set<string> | Record<string, Field> {
  const value: unknown = JSON.parse(document.toString());
  if (Array.isArray(value)) return new Set(value.map(unescape));
  if (kindOf(document) === "map") return convert(value as Field, unescape) as Record<string, Field>;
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
