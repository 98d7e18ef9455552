export type { Bucket, BucketOptions, Conditions, DeleteOptions, PutOptions, UpdateOptions } from "./bucket.js";
export { Client } from "./client.js";
export * from "./errors.js";
export type { ChangeEvent, ChangesOptions } from "./feed.js";
export type { Lock, LockOptions } from "./lock.js";
export type { ClientOptions } from "./settings.js";
export type { Counter, Field, StatorMap, StatorSet } from "./types.js";
export { BYTES, type Codec, type Entry, latest, type Merge, TEXT } from "./values.js";
