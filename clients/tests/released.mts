// Must keep compiling: it relies on the types of version 0.2.0. Inputs may widen, but results may not.

import type * as stator from "stator-client";

type Field = string | number | boolean | string[] | { [name: string]: Field };
type Members = Set<string> | Record<string, Field>;

export function describe(field: stator.Field): string {
  if (typeof field === "string" || typeof field === "number" || typeof field === "boolean") return String(field);
  if (Array.isArray(field)) return field.join();
  return Object.keys(field).map((name) => describe(field[name])).join();
}

export async function useMap(db: stator.Client, fields: Record<string, Field>): Promise<(Field | undefined)[]> {
  const map: stator.StatorMap = db.map("bucket", "key");
  await map.set(fields);
  await map.expire(60);
  return [await map.get(), (await map.page()).members, await map.field("name"), await map.add("visits")];
}

export async function useNumbers(counter: stator.Counter, board: stator.SortedSet): Promise<number[]> {
  const options: stator.ScoreOptions = { min: 1, excludeMin: true, descending: true, limit: 1 };
  const totals = await Promise.all([1, 2].map(counter.add.bind(counter)));
  return [...totals, await counter.get(), (await board.byScore(options)).members[0][1], (await board.page()).members.ann];
}

export function ttlOf(options: stator.PutOptions | stator.UpdateOptions | stator.LockOptions): number | undefined {
  return options.ttl;
}

function contentOf(event: stator.MemberEvent<string>): Members | string | undefined {
  switch (event.type) {
    case "put":
      return event.entry.value;
    case "delete":
      return event.key;
    case "position":
      return event.position;
    case "collection":
      return event.kind satisfies "set" | "map" | "sorted set";
    case "members":
      return event.members;
    default:
      return event satisfies never;
  }
}

export async function useFeed(bucket: stator.Bucket<string>): Promise<void> {
  for await (const event of bucket.changes({ members: true })) contentOf(event);
  for await (const event of bucket.changes()) event.type satisfies "put" | "delete" | "position";
}
