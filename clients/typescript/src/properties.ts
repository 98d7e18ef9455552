// The properties of a bucket, whose names are in snake case in the HTTP API.

import { ttlOf } from "./duration.js";
import { stringify } from "./json.js";

export interface Properties {
  conflicts: "siblings" | "lww";
  n: number;
  r: number;
  w: number;
  dw: number;
  pr: number;
  pw: number;
  quorum: "strict" | "sloppy";
  nodeConfirms: number;
  regionConfirms: number | "quorum" | "all";
  /** In seconds. */
  ttl?: number | null;
  maxSiblings: number;
  requestsPerSecond?: number | null;
  maxObjectBytes?: number | null;
  maxBytes?: number | null;
}

/** `null` removes a time to live or a limit. */
export interface PropertyChanges extends Partial<Properties> {
  /** `ttl` in milliseconds. */
  ttlMs?: number;
}

function renamed(properties: object, rename: (name: string) => string): object {
  return Object.fromEntries(Object.entries(properties).map(([name, value]) => [rename(name), value]));
}

export function encodeProperties({ ttl, ttlMs, ...others }: PropertyChanges): string {
  const changes = { ...others, ttl: ttlOf({ ttl: ttl ?? undefined, ttlMs }) ?? ttl };
  return stringify(renamed(changes, (name) => name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`)));
}

export function decodeProperties(body: Buffer): Properties {
  const camelCase = (name: string): string => name.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase());
  return renamed(JSON.parse(body.toString()) as object, camelCase) as Properties;
}
