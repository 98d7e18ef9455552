// The nodes that a client knows, their health and time, and its budget for retries. Without I/O or a clock.

import { randomInt } from "node:crypto";

const MIN_AVOIDANCE_MS = 1000;
const MAX_AVOIDANCE_MS = 30_000;
const MAX_RETRY_TOKENS = 100;
const RETRY_TOKENS_PER_MS = 0.01;
const RETRY_TOKENS_PER_SUCCESS = 0.1;

interface Health {
  /** Undefined while the node gets its share of the requests. */
  probeAt: number | undefined;
  avoidanceMs: number;
  /** Discovered, but it has never responded. It gets no requests, since its address may be unreachable from here. */
  isNew: boolean;
  clockOffsetMs?: number;
}

function newHealth(probeAt?: number): Health {
  return { probeAt, avoidanceMs: MIN_AVOIDANCE_MS, isNew: probeAt !== undefined };
}

function avoid(health: Health, now: number): void {
  health.probeAt = now + health.avoidanceMs;
  health.avoidanceMs = Math.min(MAX_AVOIDANCE_MS, health.avoidanceMs * 2);
}

function shuffled(nodes: Iterable<string>): string[] {
  const result: string[] = [];
  for (const node of nodes) result.splice(randomInt(result.length + 1), 0, node);
  return result;
}

/**
 * Requests are spread over the healthy members. A new or failed member must pass a probe first.
 * An endpoint that isn't a member's own address, such as a load balancer, is used while no member is healthy.
 */
export class Nodes {
  readonly #seeds: string[];
  #members: Set<string>;
  #health: Map<string, Health>;
  #tokens = MAX_RETRY_TOKENS;
  #refilledAt = 0;
  #latestClockOffsetMs: number | undefined;

  constructor(seeds: string[], { areMembers }: { areMembers: boolean }) {
    this.#seeds = shuffled(seeds);
    this.#members = new Set(areMembers ? seeds : []);
    this.#health = new Map(this.#seeds.map((seed) => [seed, newHealth()]));
  }

  get size(): number {
    return [...this.#health.values()].filter(({ isNew }) => !isNew).length;
  }

  /** The best node among those with the lowest penalty. */
  choose(penalty: (node: string) => number = () => 0): string {
    const members: string[] = [];
    const others: string[] = [];
    const avoided: [string, number][] = [];
    for (const [node, { probeAt, isNew }] of this.#health) {
      if (isNew) continue;
      if (probeAt !== undefined) avoided.push([node, probeAt]);
      else (this.#members.has(node) ? members : others).push(node);
    }
    const rest = members.splice(randomInt(members.length || 1));
    const order = [...rest, ...members, ...others, ...avoided.sort((a, b) => a[1] - b[1]).map(([node]) => node)];
    return order.reduce((best, node) => (penalty(node) < penalty(best) ? node : best));
  }

  setMembers(members: string[], now: number): void {
    this.#members = new Set(members);
    const known = [...this.#seeds, ...shuffled(members)];
    this.#health = new Map(known.map((node) => [node, this.#health.get(node) ?? newHealth(now)]));
  }

  isSeed(node: string): boolean {
    return this.#seeds.includes(node);
  }

  /** A node whose probe is due. It counts as failed until it passes, so that only one caller waits for it. */
  claimProbe(now: number, onlyNew: boolean): string | undefined {
    const all = [...this.#health];
    // Without a healthy node, the request itself is the probe.
    onlyNew ||= all.every(([, { probeAt }]) => probeAt !== undefined);
    const due = all.find(([, { probeAt, isNew }]) => probeAt !== undefined && probeAt <= now && (isNew || !onlyNew));
    if (due) avoid(due[1], now);
    return due?.[0];
  }

  /** Keeps the avoidance: a node that is cut off from its peers passes probes, and fails requests. */
  passedProbe(node: string, { isLastResort }: { isLastResort: boolean }): void {
    const health = this.#health.get(node);
    if (!health) return;
    health.isNew = false;
    if (!isLastResort) health.probeAt = undefined;
  }

  succeeded(node: string): void {
    this.#tokens = Math.min(MAX_RETRY_TOKENS, this.#tokens + RETRY_TOKENS_PER_SUCCESS);
    const health = this.#health.get(node);
    if (health) Object.assign(health, newHealth());
  }

  failed(node: string, now: number): void {
    const health = this.#health.get(node);
    // Concurrent failures count once.
    if (health && (health.probeAt ?? now) <= now) avoid(health, now);
  }

  setClockOffset(node: string, offsetMs: number): void {
    this.#latestClockOffsetMs = offsetMs;
    const health = this.#health.get(node);
    if (health) health.clockOffsetMs = offsetMs;
  }

  /** The node's time minus the client's monotonic time. Another node's stands in until this one has sent it. */
  clockOffset(node: string): number | undefined {
    return this.#health.get(node)?.clockOffsetMs ?? this.#latestClockOffsetMs;
  }

  /** The time on the slowest of the nodes' clocks, or 0 if none is known. */
  slowestTime(now: number): number {
    const offsets = [...this.#health.values()].flatMap(({ clockOffsetMs }) => clockOffsetMs ?? []);
    return offsets.length > 0 ? now + Math.min(...offsets) : 0;
  }

  /** The time until the budget allows a retry, or undefined if that is later than `maxWaitMs`. */
  reserveRetry(now: number, maxWaitMs: number): number | undefined {
    const refill = Math.max(0, now - this.#refilledAt) * RETRY_TOKENS_PER_MS;
    this.#tokens = Math.min(MAX_RETRY_TOKENS, this.#tokens + refill);
    this.#refilledAt = Math.max(now, this.#refilledAt);
    const waitMs = Math.max(0, (1 - this.#tokens) / RETRY_TOKENS_PER_MS);
    if (waitMs > maxWaitMs) return undefined;
    this.#tokens--;
    return waitMs;
  }
}
