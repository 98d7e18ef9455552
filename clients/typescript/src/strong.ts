// The headers of strong keys.

import { randomUUID } from "node:crypto";

import type { Headers, Response } from "./transport.js";

export function isStrong(bucket: string): boolean {
  return bucket.startsWith("strong.");
}

/** A UUID of version 7: the time, and the random bits of one of version 4. */
export function idempotencyKey(nowMs: number): Headers {
  const time = Math.floor(nowMs).toString(16).padStart(12, "0");
  return { "idempotency-key": `${time.slice(0, 8)}-${time.slice(8)}-7${randomUUID().slice(15)}` };
}

export function conditions(version: number | undefined, fence?: number): Headers {
  const headers: Headers = fence === undefined ? {} : { "stator-fence": String(fence) };
  if (version === 0) headers["if-none-match"] = "*";
  else if (version !== undefined) headers["if-match"] = `"${version}"`;
  return headers;
}

export function versionOf(response: Response): number {
  return versionIn(response.headers.etag);
}

export function versionIn(etag = ""): number {
  return Number(/^(?:W\/)?"(\d+)"$/.exec(etag)?.[1] ?? 0);
}
