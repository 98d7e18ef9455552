// Discovery, failover and retries.

import {
  AccessError,
  ConditionFailedError,
  IndeterminateError,
  PositionExpiredError,
  RefusedError,
  type StatorError,
  UnavailableError,
} from "./errors.js";
import { Nodes } from "./nodes.js";
import { Resolver } from "./resolver.js";
import { Semaphore } from "./semaphore.js";
import { type ClientOptions, endpoints } from "./settings.js";
import { idempotencyKey } from "./strong.js";
import { Timers } from "./timers.js";
import { type Headers, NoResponse, type Request, type Response, Transport } from "./transport.js";
import { bytesOfText, hasEscapedBytes, wellFormed } from "./unicode.js";

const DEFAULT_TIMEOUT_MS = 10_000;
const DISCOVERY_INTERVAL_MS = 30_000;
const MIN_PAUSE_MS = 20;
const MAX_PAUSE_MS = 500;
const MAX_IN_FLIGHT = 64;
const BASE_PROBE_TIMEOUT_MS = 500;
/** TCP, TLS and the request. */
const PROBE_ROUND_TRIPS = 4;
const MAX_QUERY = 64_000;
/** 16 KiB a second. An attempt gets more time for its body. */
const MIN_UPLOAD_BYTES_PER_MS = 16.384;
/** The longest wait for the deadline of an attempt in doubt. */
const MAX_SETTLING_MS = 10_000;
/** The longest wait for a body that shows no progress, in timeouts. */
const MAX_UPLOAD_TIMEOUTS = 6;
/** A large update gets a larger share of the timeout, since a retry would start over. */
const MS_PER_MEMBER = 10;
const MEMBERS: Request = { method: "GET", target: "/v1/members" };

export type Query = Record<string, string | number | boolean | undefined>;

interface Problem {
  type?: string;
  detail?: string;
  outcome?: string;
  version?: number;
}

interface Members {
  cluster?: string;
  members: { id: string; state: string; http: string }[];
}

export function percentEncode(value: string | number | boolean): string {
  const text = String(value);
  return hasEscapedBytes(text) ? bytesOfText(text).toString("hex").replace(/../g, "%$&") : encodeURIComponent(wellFormed(text));
}

export function encodeQuery(query: Query): string {
  return Object.entries(query)
    .flatMap(([name, value]) => (value === undefined ? [] : `${name}=${percentEncode(value)}`))
    .join("&");
}

export function target(resource: string, bucket: string, query: Query): string {
  if (["", ".", ".."].includes(bucket)) {
    throw new TypeError(`"${bucket}" can't be the name of a bucket in a URL: choose another`);
  }
  if ("key" in query && (query.key ?? "") === "") throw new TypeError("a key must not be empty");
  const text = encodeQuery(query);
  if (text.length > MAX_QUERY) {
    throw new TypeError(`the key is too long for a URL: use at most ${MAX_QUERY} characters after percent-encoding`);
  }
  return `/v1/${resource}/${percentEncode(bucket)}?${text}`;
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
  // A proxy may send 503 after it has forwarded the request. A node's 503 has one of these headers.
  const isNodeUnavailable = status === 503 && ("stator-request-id" in result.headers || "retry-after" in result.headers);
  const refusedByStatus = (status >= 400 && status < 500) || status === 501 || isNodeUnavailable;
  if (isWrite && !(problem.outcome ? problem.outcome === "refused" : refusedByStatus)) {
    return new IndeterminateError(...details);
  }
  if (status === 412) return Object.assign(new ConditionFailedError(...details), { version: problem.version ?? 0 });
  // Of the 429s, only a rate limit passes by itself.
  if (code === "too-fast" || [408, 500, 502, 503, 504].includes(status)) return new UnavailableError(...details);
  if (status === 401 || status === 403) return new AccessError(...details);
  return status === 410 ? new PositionExpiredError(...details) : new RefusedError(...details);
}

export function isAnswer({ method }: Request, { status, headers }: Response): boolean {
  // A proxy's 404 doesn't mean that the key is missing.
  if (!("stator-request-id" in headers)) return false;
  return (status >= 200 && status < 300) || (method === "GET" && (status === 300 || status === 404));
}

/** Whether a delayed attempt could undo a write that follows the acknowledged retry. */
function needsDeadline({ method, atMostOnce, harmlessIfLate, needsId }: Request): boolean {
  return method !== "GET" && !atMostOnce && !harmlessIfLate && !needsId;
}

function identityOf({ body }: Response): { cluster?: string; ids: string[] } {
  try {
    const { cluster, members } = JSON.parse(body.toString()) as Members;
    return { cluster, ids: members.map(({ id }) => id) };
  } catch {
    return { ids: [] };
  }
}

/** Finds the nodes of a cluster, and sends requests to them. */
export class Route {
  readonly timeoutMs: number;
  readonly regionConfirms: ClientOptions["regionConfirms"];
  readonly nodes: Nodes;
  readonly resolver: Resolver;
  readonly transport: Transport;
  readonly timers = new Timers();
  /** Excess operations wait here, before their timeout starts. */
  readonly inFlight = new Semaphore(MAX_IN_FLIGHT);
  readonly #scheme: string;
  #cluster: string | undefined;
  #memberIds = new Set<string>();
  #nextDiscovery: number;
  #probeTimeoutMs = BASE_PROBE_TIMEOUT_MS;

  constructor(options: ClientOptions) {
    this.timeoutMs = options.timeoutMs ?? DEFAULT_TIMEOUT_MS;
    if (!(this.timeoutMs > 0 && this.timeoutMs < 2 ** 31)) throw new RangeError("timeoutMs must be between 0 and 2^31");
    this.regionConfirms = options.regionConfirms;
    const seeds = endpoints(options);
    this.nodes = new Nodes(seeds, { areMembers: options.discover === false });
    this.#scheme = new URL(this.nodes.choose()).protocol;
    this.#nextDiscovery = options.discover === false ? Infinity : 0;
    this.resolver = new Resolver(seeds, this.timers);
    this.transport = new Transport(options, this.#scheme === "https:", this.resolver.lookup);
  }

  /** Names the cluster to a discovered node: through a tunnel, 127.0.0.1:7411 may lead to another one. */
  address(node: string, request: Request): Request {
    if (!this.#cluster || this.nodes.isSeed(node)) return request;
    return { ...request, headers: { ...request.headers, "stator-cluster": this.#cluster } };
  }

  async exchange(node: string, request: Request, timeoutMs: number): Promise<Response | NoResponse> {
    const result = await this.transport.exchange(node, this.address(node, request), timeoutMs);
    const time = result instanceof NoResponse ? "" : (result.headers["stator-time"] ?? "");
    // The response's travel time makes deadlines early, which is safe.
    if (/^\d+$/.test(time)) this.nodes.setClockOffset(node, Number(time) - performance.now());
    return result;
  }

  /** Tells the node to write nothing after `expiry`, a monotonic time. */
  withDeadline(node: string, request: Request, expiry: number): Request {
    const offsetMs = this.nodes.clockOffset(node) ?? Date.now() - performance.now();
    return { ...request, headers: { ...request.headers, "stator-deadline": String(Math.floor(expiry + offsetMs)) } };
  }

  /** Refreshes the list of members if that is due. */
  async discover(timeoutMs = this.timeoutMs / 4): Promise<void> {
    const now = performance.now();
    if (now < this.#nextDiscovery) return;
    this.#nextDiscovery = now + DISCOVERY_INTERVAL_MS;
    const node = this.nodes.choose();
    const result = await this.exchange(node, MEMBERS, timeoutMs);
    if (result instanceof NoResponse || result.status >= 500) {
      this.#nextDiscovery = 0;
      this.nodes.failed(node, performance.now());
      return;
    }
    this.#probeTimeoutMs = BASE_PROBE_TIMEOUT_MS + PROBE_ROUND_TRIPS * (performance.now() - now);
    try {
      const { cluster, members } = JSON.parse(result.body.toString()) as Members;
      const serving = members.filter(({ state }) => state !== "joining" && state !== "removed");
      const found = serving.map(({ http }) => new URL(`${this.#scheme}//${http}`).origin);
      this.nodes.setMembers(found, now);
      this.#cluster = cluster;
      this.#memberIds = new Set(members.map(({ id }) => id));
    } catch {
      // The request that follows reports the cause.
    }
  }

  /** Lets a new or failed node get requests again if it responds. */
  async probeDueNode(isRetry: boolean, timeoutMs = this.timeoutMs / 4): Promise<void> {
    const node = this.nodes.claimProbe(performance.now(), isRetry);
    if (node === undefined) return;
    const result = await this.exchange(node, MEMBERS, Math.min(timeoutMs, this.#probeTimeoutMs));
    if (result instanceof NoResponse || result.status >= 500) return;
    const { cluster, ids } = identityOf(result);
    const isOurs = this.nodes.isSeed(node) || (Boolean(cluster) && cluster === this.#cluster);
    // An older node ignores the header that names the cluster. It is a last resort, if it knows one of our members.
    if (!isOurs && !ids.some((id) => this.#memberIds.has(id))) return;
    if ("stator-request-id" in result.headers) this.nodes.passedProbe(node, { isLastResort: !isOurs });
  }

  /** Sends a request once it is its turn. Its timeout starts then. */
  send(request: Request): Promise<Response> {
    return this.inFlight.run(() => this.sendNow(request));
  }

  /** Tries the nodes in turn until one decides, a retry is unsafe, or the time is over. */
  async sendNow(request: Request, timeoutMs = this.timeoutMs): Promise<Response> {
    const isOrdinary = request.target.startsWith("/v1/kv/") && !request.target.startsWith("/v1/kv/strong.");
    if (this.regionConfirms !== undefined && request.method !== "GET" && isOrdinary) {
      request = { ...request, target: `${request.target}&region_confirms=${percentEncode(this.regionConfirms)}` };
    }
    const attempts = await Attempts.begin(this, timeoutMs);
    let doubt: StatorError | undefined;
    for (;;) {
      const result = await attempts.send(request);
      if (!(result instanceof NoResponse) && isAnswer(request, result)) {
        attempts.report({ hasFailed: false });
        const unsettled = await attempts.settle();
        if (unsettled) throw unsettled;
        return result;
      }
      const error = failure(attempts.node, result, request.method !== "GET");
      // The idempotency key would have revealed an earlier success.
      if (error instanceof ConditionFailedError) throw error;
      if (error instanceof IndeterminateError) {
        doubt = error;
        attempts.noteDoubt();
      } else if (!(error instanceof UnavailableError)) {
        throw doubt ?? error;
      }
      attempts.report({ hasFailed: true });
      // A later refusal says nothing about the attempt in doubt.
      if ((doubt && request.atMostOnce) || !(await attempts.backOff())) {
        if (!doubt) this.transport.checkOpen();
        throw doubt ?? error;
      }
    }
  }

  close(): void {
    this.transport.close();
    this.timers.close();
  }
}

/** Shares the timeout of one operation among the nodes. */
export class Attempts {
  /** That of the last attempt. */
  node = "";
  readonly #route: Route;
  readonly #timeoutMs: number;
  readonly #deadline: number;
  /** An attempt with less time would only turn a clear refusal into doubt. */
  readonly #shortestMs: number;
  readonly #turns = new Map<string, number>();
  /** A frozen node keeps its connections open, so one attempt gets only a share of the time. */
  #shareMs: number;
  #count = 0;
  #id: Headers | undefined;
  #status: number | undefined;
  /** The deadline that the last attempt carried, if any. */
  #expiry: number | undefined;
  #settledAt = 0;

  /** The timeout starts once an endpoint has an address. */
  static async begin(route: Route, timeoutMs = route.timeoutMs): Promise<Attempts> {
    await route.resolver.findSeedAddress();
    return new Attempts(route, timeoutMs);
  }

  private constructor(route: Route, timeoutMs: number) {
    this.#route = route;
    this.#timeoutMs = timeoutMs;
    this.#deadline = performance.now() + timeoutMs;
    this.#shortestMs = timeoutMs / 10;
    this.#shareMs = timeoutMs / 4;
  }

  async send(request: Request): Promise<Response | NoResponse> {
    const turnsOf = (node: string): number => this.#turns.get(node) ?? 0;
    await this.#route.discover(this.#timeoutMs / 4);
    await this.#route.probeDueNode(this.#count > 0, this.#timeoutMs / 4);
    if (request.needsId) {
      // Nodes reject an old id, so their time counts if all of them are ahead. Discovery has told it by now.
      this.#id ??= idempotencyKey(Math.max(Date.now(), this.#route.nodes.slowestTime(performance.now())));
      request = { ...request, headers: { ...request.headers, ...this.#id } };
    }
    this.node = this.#route.nodes.choose(turnsOf);
    const result = await this.#exchange(request);
    const wasSilent = result instanceof NoResponse && result.timedOut;
    this.#count++;
    this.#status = result instanceof NoResponse ? undefined : result.status;
    // A silent node misses its next turn: each other node may need a failed attempt to notice it too.
    this.#turns.set(this.node, turnsOf(this.node) + (wasSilent ? 2 : 1));
    if (wasSilent) this.#shareMs *= 1.5;
    return result;
  }

  report({ hasFailed }: { hasFailed: boolean }): void {
    // A rate limit says nothing about the node's health.
    if (this.#status === 429) return;
    if (hasFailed) this.#route.nodes.failed(this.node, performance.now());
    else this.#route.nodes.succeeded(this.node);
  }

  /** The last attempt is in doubt. It may still be in a proxy, or on its way to a replica. */
  noteDoubt(): void {
    if (this.#expiry !== undefined) {
      this.#settledAt = Math.max(this.#settledAt, Math.min(this.#expiry, performance.now() + MAX_SETTLING_MS));
    }
  }

  /** Waits out the attempts in doubt, so that none undoes the caller's next write. Returns an error if cut short. */
  async settle(): Promise<IndeterminateError | undefined> {
    const waitMs = this.#settledAt && this.#settledAt - performance.now();
    // Timers count whole milliseconds, and may fire one early.
    if (waitMs <= 0 || (await this.#route.timers.sleep(Math.ceil(waitMs) + 1))) return undefined;
    return new IndeterminateError("the client was closed, and an earlier attempt of the write may still arrive");
  }

  /** Waits for the next attempt. Returns false if no time is left for one, or the client is closed. */
  async backOff(): Promise<boolean> {
    const { nodes, timers } = this.#route;
    const now = performance.now();
    const maxWaitMs = this.#deadline - this.#shortestMs - now;
    const pauseMs = pause(Math.floor((this.#count - 1) / nodes.size));
    if (pauseMs >= maxWaitMs) return false;
    // Moving on from a dead node adds no load to the cluster, so it is free.
    const isFree = this.#status === undefined && this.#count < nodes.size;
    const budgetWaitMs = isFree ? 0 : nodes.reserveRetry(now, maxWaitMs);
    return budgetWaitMs !== undefined && timers.sleep(Math.max(pauseMs, budgetWaitMs));
  }

  async #exchange(request: Request): Promise<Response | NoResponse> {
    let shareMs = this.#route.nodes.size > 1 ? this.#shareMs : Infinity;
    const uploadMs = Buffer.byteLength(request.body ?? "") / MIN_UPLOAD_BYTES_PER_MS;
    const workMs = (request.members ?? 0) * MS_PER_MEMBER;
    if (uploadMs + workMs > 2 * shareMs) {
      // A slow upload or update looks like a frozen node, and may take all the time. So rule that out first.
      const probe = await this.#route.exchange(this.node, MEMBERS, this.#limit(shareMs));
      if (probe instanceof NoResponse) return new NoResponse(probe.message, false, probe.timedOut);
    }
    // A node that responds may still be cut off from its peers, so leave time for a retry.
    const maxWorkMs = Math.min(this.#limit(this.#timeoutMs) / 2, MAX_SETTLING_MS) - uploadMs;
    shareMs = Math.max(shareMs, Math.min(workMs, maxWorkMs));
    // Bytes in the socket's buffer show no progress, so an upload may outlast the timeout.
    const overtimeMs = Math.min(uploadMs, MAX_UPLOAD_TIMEOUTS * this.#timeoutMs);
    const timeoutMs = this.#limit(shareMs) + overtimeMs;
    this.#expiry = undefined;
    if (request.atMostOnce) {
      // Once it is sent, there is no other attempt to save time for.
      const remainingMs = this.#limit(this.#timeoutMs) + overtimeMs;
      return this.#route.exchange(this.node, { ...request, connectTimeoutMs: timeoutMs }, remainingMs);
    }
    if (needsDeadline(request)) {
      this.#expiry = performance.now() + this.#limit(shareMs) + uploadMs;
      request = this.#route.withDeadline(this.node, request, this.#expiry);
    }
    return this.#route.exchange(this.node, request, timeoutMs);
  }

  #limit(timeoutMs: number): number {
    return Math.min(timeoutMs, Math.max(this.#deadline - performance.now(), this.#shortestMs));
  }
}
