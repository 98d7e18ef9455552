// Times to live, in seconds or in milliseconds.

export interface TtlOptions {
  /** The time to live in seconds. */
  ttl?: number;
  /** The same in milliseconds. */
  ttlMs?: number;
}

/** Nodes count whole seconds. Rounding up never lets a value or a lease end early. */
export function ttlOf({ ttl, ttlMs }: TtlOptions): number | undefined {
  if (ttl !== undefined && ttlMs !== undefined) throw new TypeError("pass either ttl or ttlMs, not both");
  const exact = ttlMs === undefined ? ttl : ttlMs / 1000;
  // Nodes also take text, such as "1h", which plain JavaScript may pass.
  if (typeof exact !== "number") return exact;
  const seconds = Math.ceil(exact);
  if (!Number.isFinite(seconds)) throw new TypeError(`${exact} can't be a time to live: use a positive number`);
  return seconds;
}

/** The `renew` parameter for a new time to live. */
export function renewalOf(ttl: number | { ttlMs: number } | "never"): number | string {
  const renew = ttl === "never" ? ttl : ttlOf(typeof ttl === "object" ? ttl : { ttl });
  if (renew === undefined) throw new TypeError("the time to live is missing: pass seconds, or { ttlMs }");
  return renew;
}
