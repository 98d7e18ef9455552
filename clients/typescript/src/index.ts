export type {
  Bucket,
  BucketOptions,
  ByKey,
  Conditions,
  DeleteManyOptions,
  DeleteOptions,
  PutManyOptions,
  PutOptions,
  UpdateOptions,
} from "./bucket.js";
export { Client } from "./client.js";
export type { ExactField, Field, Kind, NewField } from "./documents.js";
export type { TtlOptions } from "./duration.js";
export * from "./errors.js";
export type { ChangeEvent, ChangesOptions, ExactChangesOptions, MemberChangesOptions, MemberEvent } from "./feed.js";
export { PreciseNumber } from "./json.js";
export type { ListedEntry, ListedKey, ListOptions } from "./listing.js";
export type { Lock, LockOptions } from "./lock.js";
export type { Properties, PropertyChanges } from "./properties.js";
export type { ClientOptions } from "./settings.js";
export type { Counter, Page, PageOptions, ScoreOptions, ScoreRange, SortedSet, StatorMap, StatorSet } from "./types.js";
export { BYTES, type Codec, type Entry, latest, type Merge, TEXT } from "./values.js";
