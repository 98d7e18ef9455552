// Discovery, failover and retries.

import { randomInt } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

import {
  AccessError,
  ConditionFailedError,
  IndeterminateError,
  PositionExpiredError,
  RefusedError,
  type StatorError,
  UnavailableError,
} from "./errors.js";
import { Semaphore } from "./semaphore.js";
import { type ClientOptions, endpoints } from "./settings.js";
import { NoResponse, type Request, type Response, Transport } from "./transport.js";

const DEFAULT_TIMEOUT_MS = 10_000;
const DISCOVERY_INTERVAL_MS = 30_000;
const MIN_PAUSE_MS = 20;
const MAX_PAUSE_MS = 500;
const MAX_IN_FLIGHT = 64;
const MAX_QUERY = 64_000;

export type Query = Record<string, string | number | boolean | undefined>;

interface Problem {
  type?: string;
  detail?: string;
  outcome?: string;
  version?: number;
}

export function target(resource: string, bucket: string, query: Query): string {
  if (["", ".", ".."].includes(bucket)) {
    throw new TypeError(`"${bucket}" can't be the name of a bucket in a URL: choose another`);
  }
  if ("key" in query && (query.key ?? "") === "") throw new TypeError("a key must not be empty");
  const parameters = Object.entries(query).flatMap(([name, value]) =>
    value === undefined ? [] : `${name}=${encodeURIComponent(value)}`,
  );
  const text = parameters.join("&");
  if (text.length > MAX_QUERY) {
    throw new TypeError(`the key is too long for a URL: use at most ${MAX_QUERY} characters after percent-encoding`);
  }
  return `/v1/${resource}/${encodeURIComponent(bucket)}?${text}`;
}

/** Exponential backoff with jitter, in milliseconds. */
export function pause(attempt: number): number {
  return Math.min(MAX_PAUSE_MS, MIN_PAUSE_MS * 2 ** attempt) * (0.5 + Math.random() / 2);
}

function problemOf(body: Buffer): Problem {
  try {
    return { ...(JSON.parse(body.toString()) as Problem) };
  } catch {
    return { detail: body.toString("utf8", 0, 200).trim() || undefined };
  }
}

export function failure(node: string, result: Response | NoResponse, isWrite = false): StatorError {
  if (result instanceof NoResponse) {
    const message = `no response from ${node}: ${result.message}`;
    return isWrite && result.maybeSent ? new IndeterminateError(message) : new UnavailableError(message);
  }
  const { status } = result;
  const problem = problemOf(result.body);
  const code = problem.type?.split("/").pop();
  const details = [`${node} responded with ${status}: ${problem.detail ?? "is it a Stator node?"}`, status, code] as const;
  const refusedByStatus = (status >= 400 && status < 500) || status === 501 || status === 503;
  if (isWrite && !(problem.outcome ? problem.outcome === "refused" : refusedByStatus)) {
    return new IndeterminateError(...details);
  }
  if (status === 412) return Object.assign(new ConditionFailedError(...details), { version: problem.version ?? 0 });
  // Of the 429s, only a rate limit passes by itself.
  if (code === "too-fast" || [408, 500, 502, 503, 504].includes(status)) return new UnavailableError(...details);
  if (status === 401 || status === 403) return new AccessError(...details);
  return status === 410 ? new PositionExpiredError(...details) : new RefusedError(...details);
}

function isAnswer({ method }: Request, { status, headers }: Response): boolean {
  // A proxy's 404 doesn't mean that the key is missing.
  if (!("stator-request-id" in headers)) return false;
  return (status >= 200 && status < 300) || (method === "GET" && (status === 300 || status === 404));
}

function shuffled(nodes: Iterable<string>): string[] {
  const result: string[] = [];
  for (const node of nodes) result.splice(randomInt(result.length + 1), 0, node);
  return result;
}

/** The known nodes. Requests go to the same one until it fails. */
export class Route {
  readonly timeoutMs: number;
  readonly transport: Transport;
  readonly #seeds: string[];
  readonly #scheme: string;
  readonly #regionConfirms: ClientOptions["regionConfirms"];
  readonly #inFlight = new Semaphore(MAX_IN_FLIGHT);
  #nodes: string[];
  #nextDiscovery: number;

  constructor(options: ClientOptions) {
    this.timeoutMs = options.timeoutMs ?? DEFAULT_TIMEOUT_MS;
    if (!(this.timeoutMs > 0 && this.timeoutMs < 2 ** 31)) throw new RangeError("timeoutMs must be between 0 and 2^31");
    this.#seeds = endpoints(options);
    this.#regionConfirms = options.regionConfirms;
    this.#nodes = shuffled(this.#seeds);
    this.#scheme = new URL(this.node).protocol;
    this.#nextDiscovery = options.discover === false ? Infinity : 0;
    this.transport = new Transport(options, this.#scheme === "https:");
  }

  get node(): string {
    return this.#nodes[0] as string;
  }

  leave(node: string): void {
    if (this.node === node) this.#nodes = [...this.#nodes.slice(1), node];
  }

  /** Refreshes the list of members if that is due. */
  async discover(timeoutMs = this.timeoutMs / 4): Promise<void> {
    if (performance.now() < this.#nextDiscovery) return;
    this.#nextDiscovery = performance.now() + DISCOVERY_INTERVAL_MS;
    const node = this.node;
    const result = await this.transport.exchange(node, { method: "GET", target: "/v1/members" }, timeoutMs);
    if (result instanceof NoResponse || result.status >= 500) {
      this.#nextDiscovery = 0;
      this.leave(node);
      return;
    }
    let found: string[];
    try {
      const { members } = JSON.parse(result.body.toString()) as { members: { state: string; http: string }[] };
      const serving = members.filter(({ state }) => state !== "joining" && state !== "removed");
      found = serving.map(({ http }) => new URL(`${this.#scheme}//${http}`).origin);
    } catch {
      return; // The request that follows reports the cause.
    }
    const kept = this.#nodes.filter((known) => found.includes(known) || this.#seeds.includes(known));
    this.#nodes = [...new Set([...kept, ...shuffled(found)])];
  }

  /** Sends a request once it is its turn. Its timeout starts then. */
  send(request: Request): Promise<Response> {
    return this.#inFlight.run(() => this.sendNow(request));
  }

  /** Tries the nodes in turn until one decides, a retry is unsafe, or the time is over. */
  async sendNow(request: Request, timeoutMs = this.timeoutMs): Promise<Response> {
    const isOrdinary = request.target.startsWith("/v1/kv/") && !request.target.startsWith("/v1/kv/strong.");
    if (this.#regionConfirms !== undefined && request.method !== "GET" && isOrdinary) {
      request = { ...request, target: `${request.target}&region_confirms=${encodeURIComponent(this.#regionConfirms)}` };
    }
    const deadline = performance.now() + timeoutMs;
    // A frozen node keeps its connections open, so one attempt gets only a share of the time.
    let share = timeoutMs / 4;
    // An attempt with less time would only turn a clear refusal into doubt.
    const shortest = timeoutMs / 10;
    let doubt: StatorError | undefined;
    const silent = new Set<string>();
    for (let attempt = 0; ; attempt++) {
      // A silent node misses its next turn: each other node may need a failed attempt to notice it too.
      while (silent.delete(this.node)) this.leave(this.node);
      await this.discover(timeoutMs / 4);
      const node = this.node;
      const left = Math.max(deadline - performance.now(), shortest);
      const result = await this.transport.exchange(node, request, this.#nodes.length > 1 ? Math.min(share, left) : left);
      if (!(result instanceof NoResponse) && isAnswer(request, result)) return result;
      const error = failure(node, result, request.method !== "GET");
      // The idempotency key would have revealed an earlier success.
      if (error instanceof ConditionFailedError) throw error;
      if (error instanceof IndeterminateError) doubt = error;
      else if (!(error instanceof UnavailableError)) throw doubt ?? error;
      this.leave(node);
      if (result instanceof NoResponse && result.timedOut) {
        silent.add(node);
        share *= 1.5;
      }
      const wait = pause(Math.floor(attempt / this.#nodes.length));
      // A later refusal says nothing about the attempt in doubt.
      if ((doubt && request.atMostOnce) || performance.now() + wait + shortest >= deadline) throw doubt ?? error;
      await sleep(wait);
    }
  }
}
