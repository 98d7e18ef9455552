// The change feed: its events and its position.

import {
  Assembly,
  convertFields,
  type Current,
  type ExactField,
  type Field,
  type Kind,
  membersOf,
  plainField,
  unescape,
} from "./documents.js";
import { type Route, target } from "./route.js";
import { keyOf, stream } from "./stream.js";
import { type Entry, entryOf, type Format } from "./values.js";

const MIN_HEALTHY_MS = 1000;
/** Nodes send a feed's position at least every 10 s. */
const MAX_SILENCE_MS = 15_000;

export interface ChangesOptions {
  prefix?: string;
  /** A position, or "now". Default: begin with all objects. */
  since?: string;
  /** Whether to wait for more after catching up. Default: true. */
  follow?: boolean;
  /** Ends the feed, also while it waits. */
  signal?: AbortSignal;
}

export interface MemberChangesOptions extends ChangesOptions {
  /** Whether to get the changed members of a set or a map in place of all of it. */
  members: boolean;
}

export interface ExactChangesOptions extends MemberChangesOptions {
  /** Whether fields are read as by `exactMap`. */
  exact: boolean;
}

/** Save a position after processing all earlier events, and pass it as `since` to continue. */
export type ChangeEvent<T> =
  | { type: "put"; key: string; entry: Entry<T> }
  | { type: "delete"; key: string }
  | { type: "position"; position: string; caughtUp: boolean };

/**
 * After `collection`, whose entry has no members, forget those that the key had: all of them follow.
 * Without its last member, a collection doesn't exist.
 */
export type MemberEvent<T, F = Field> =
  | ChangeEvent<T>
  | { type: "collection"; key: string; kind: Kind; entry: Entry<T> }
  | { type: "members"; key: string; members: Set<string> | Record<string, F>; removed: string[] };

type PutLine = { event: "put"; key: string } & Current;
type Line =
  | PutLine
  | { event: "members"; key: string; value: string; removed: string[] }
  | { event: "delete"; key: string }
  | { event: "position"; position: string; caught_up: boolean };

function eventOf<T>(format: Format<T>, line: Line, exact: boolean): MemberEvent<T, ExactField> | undefined {
  switch (line.event) {
    case "put": {
      const [key, kind] = [keyOf(line), line.paged];
      const entry = entryOf(format, key, kind ? new Assembly(line, kind).values() : line.values, line.context ?? "");
      return kind ? { type: "collection", key, kind, entry } : { type: "put", key, entry };
    }
    case "members": {
      const stored = membersOf(Buffer.from(line.value, "base64"));
      const members = exact || stored instanceof Set ? stored : convertFields(stored, plainField);
      return { type: "members", key: keyOf(line), members, removed: line.removed.map(unescape) };
    }
    case "delete":
      return { type: "delete", key: keyOf(line) };
    case "position":
      return { type: "position", position: line.position, caughtUp: line.caught_up };
    default:
      return undefined;
  }
}

/** Turns each paged collection into one put. If the response fails, the next one sends an unfinished one again. */
async function* assembled(lines: AsyncIterable<Line>, onProgress: () => void): AsyncGenerator<Line> {
  let assembly: Assembly<PutLine> | undefined;
  for await (const line of lines) {
    if (line.event === "members") {
      onProgress();
      assembly?.add(Buffer.from(line.value, "base64"));
      continue;
    }
    if (assembly) {
      const { key, context } = assembly.line;
      yield assembly.isEmpty ? { event: "delete", key } : { event: "put", key, context, values: assembly.values() };
    }
    assembly = line.event === "put" && line.paged ? new Assembly(line, line.paged) : undefined;
    if (!assembly) yield line;
  }
}

export function changes<T>(
  route: Route,
  bucket: string,
  format: Format<T>,
  { prefix, since, follow = true, signal, members, exact = false }: Partial<ExactChangesOptions>,
): AsyncGenerator<MemberEvent<T, ExactField>, void> {
  return stream(route, {
    maxSilenceMs: () => MAX_SILENCE_MS,
    signal,
    request: () => ({
      method: "GET",
      target: target("changes", bucket, { prefix, since, follow, members: members || undefined }),
    }),
    async *read(lines: AsyncIterable<Line>, onProgress) {
      const connected = performance.now();
      for await (const line of members ? lines : assembled(lines, onProgress)) {
        const event = eventOf(format, line, exact);
        if (!event) continue;
        // Even a feed that fails at once begins with a position.
        if (event.type !== "position" || event.caughtUp || performance.now() - connected > MIN_HEALTHY_MS) onProgress();
        yield event;
        if (event.type === "position") {
          if (event.caughtUp && !follow) return true;
          since = event.position;
          await route.discover();
        }
      }
      return false;
    },
  });
}
