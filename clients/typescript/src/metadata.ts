// The content type and metadata of stored values, which an update keeps.

import { MEDIA_TYPE } from "./documents.js";
import { RefusedError } from "./errors.js";
import type { Headers, Response } from "./transport.js";
import { BYTES, json, liveSiblings, type Sibling, TEXT } from "./values.js";

const PREFIX = "stator-meta-";

/** Of one value. As in all headers, each character stands for a byte. */
export interface Metadata {
  contentType: string;
  entries: Map<string, string>;
}

function header(text: string): string {
  return Buffer.from(text).toString("latin1");
}

/** That of each value that a get has found, oldest first. */
export function metadataOf({ status, headers, body }: Response): Metadata[] {
  if (status === 404) return [];
  if (status !== 300) {
    const names = Object.keys(headers).filter((name) => name.startsWith(PREFIX));
    const entries = new Map(names.map((name) => [name.slice(PREFIX.length), headers[name] ?? ""]));
    return [{ contentType: headers["content-type"] ?? "", entries }];
  }
  const { siblings } = JSON.parse(body.toString()) as { siblings: Sibling[] };
  return liveSiblings(siblings).map((sibling) => ({
    contentType: header(sibling.content_type ?? ""),
    entries: new Map(Object.entries(sibling.meta ?? {}).map(([name, text]) => [name, header(text)])),
  }));
}

/** Throws if a read has found a map, set or sorted set, alone or among siblings. */
export function refuseCollection(key: string, stored: Metadata[]): void {
  for (const { contentType, entries } of stored) {
    const kind = entries.get("type") ?? "";
    if (contentType === MEDIA_TYPE && ["map", "set", "sorted set"].includes(kind)) {
      const advice = "use the operations of that type, or replace it with put";
      const message = `an update would turn the ${kind} '${key}' into a plain value: ${advice}`;
      throw new RefusedError(message, undefined, "wrong-type");
    }
  }
}

/** The headers of a put that replaces these values. Where siblings differ, the newest counts. */
export function inherited(key: string, stored: Metadata[], codecType: string): Headers {
  const headers: Headers = {};
  for (const { contentType, entries } of stored) {
    // The metadata of a typed value only names its type.
    if (contentType === MEDIA_TYPE) continue;
    headers["content-type"] = stillApplies(contentType, codecType) ? contentType : codecType;
    for (const [name, text] of entries) headers[PREFIX + name] = text;
  }
  // Siblings arrive as JSON, which replaces the bytes that aren't UTF-8.
  if (stored.length > 1 && Object.values(headers).some((text) => text.includes(header("\ufffd")))) {
    throw new RefusedError(`an update would change metadata of '${key}' that isn't UTF-8: replace its siblings with put`);
  }
  return headers;
}

/** The built-in codecs write the format that they have read, but text always as UTF-8. */
function stillApplies(storedType: string, codecType: string): boolean {
  const isUtf8 = !/charset=/i.test(storedType) || /utf-8/i.test(storedType);
  return codecType === BYTES.contentType || ([json().contentType, TEXT.contentType].includes(codecType) && isUtf8);
}
