// Locks: strong keys that expire unless their holder renews them.

import { ttlOf } from "./duration.js";
import { ConditionFailedError, LockHeldError, LockLostError } from "./errors.js";
import { pause, type Route, target } from "./route.js";
import { conditions, isStrong, versionOf } from "./strong.js";
import type { Headers, Request, Response } from "./transport.js";

const DEFAULT_TTL = 30;

export interface LockOptions {
  /** Seconds by which the lock may outlive a dead holder. Default: 30. */
  ttl?: number;
  /** The same in milliseconds. */
  ttlMs?: number;
  /** How long to wait for another holder. Default: 0. */
  waitMs?: number;
  /** Cancels the wait. A request in flight is completed and undone first, so that the lock isn't left taken. */
  signal?: AbortSignal;
}

/** A lock that is renewed until its release. */
export class Lock {
  readonly #route: Route;
  readonly #bucket: string;
  readonly #key: string;
  readonly #ttl: number;
  readonly #released = new AbortController();
  #token = 0;
  #heldUntil = 0;

  private constructor(route: Route, bucket: string, key: string, ttl: number) {
    this.#route = route;
    this.#bucket = bucket;
    this.#key = key;
    this.#ttl = ttl;
  }

  /** @internal */
  static async acquire(route: Route, bucket: string, key: string, options: LockOptions): Promise<Lock> {
    const { waitMs = 0, signal } = options;
    if (!isStrong(bucket)) throw new TypeError(`locks require a strong bucket, such as strong.${bucket}`);
    const ttl = ttlOf(options) ?? DEFAULT_TTL;
    if (isNaN(ttl)) throw new TypeError(`a lock can't time its renewals by "${ttl}": pass a number of seconds`);
    const lock = new Lock(route, bucket, key, ttl);
    const deadline = performance.now() + waitMs;
    for (let attempt = 0; ; attempt++) {
      signal?.throwIfAborted();
      const isTaken = await lock.#take();
      // If the release fails, the lease ends by itself.
      if (isTaken && signal?.aborted) await lock.release().catch(() => undefined);
      signal?.throwIfAborted();
      if (isTaken) break;
      if (performance.now() >= deadline) {
        const message = `somebody else holds ${bucket}/${key}: try later, or wait longer`;
        throw new LockHeldError(message, 412, "condition-failed");
      }
      await route.timers.sleep(pause(attempt), { signal });
    }
    void lock.#renew();
    return lock;
  }

  /** The fencing token, higher than that of every earlier holder. */
  get token(): number {
    return this.#token;
  }

  /** Whether no other holder can exist yet, unless somebody deleted the key. */
  get held(): boolean {
    return !this.#released.signal.aborted && performance.now() < this.#heldUntil;
  }

  /** Frees the lock, or throws `LockLostError`. */
  async release(): Promise<void> {
    this.#released.abort();
    if (!(await this.#write("DELETE", conditions(this.#token)))) {
      const message = `${this.#bucket}/${this.#key} was lost before its release: another holder may have overlapped`;
      throw new LockLostError(message, 412, "condition-failed");
    }
  }

  get #ttlMs(): number {
    return this.#ttl * 1000;
  }

  async #take(): Promise<boolean> {
    for (;;) {
      const sent = performance.now();
      const response = await this.#write("PUT", { ...conditions(0), "stator-ttl": String(this.#ttl) });
      if (!response) return false;
      this.#token = versionOf(response);
      this.#heldUntil = sent + this.#ttlMs;
      // A slow response may have used up much of the lease.
      if (performance.now() - sent < this.#ttlMs / 3 || (await this.#extend())) return true;
    }
  }

  async #extend(): Promise<boolean> {
    const sent = performance.now();
    const response = await this.#write("POST", conditions(this.#token), this.#ttl);
    this.#heldUntil = response ? sent + this.#ttlMs : 0;
    return response !== undefined;
  }

  async #renew(): Promise<void> {
    while (await this.#route.timers.sleep(this.#ttlMs / 3, { signal: this.#released.signal, unref: true })) {
      // After an error, the lease ends by itself unless a later attempt succeeds.
      if (!(await this.#extend().catch(() => true))) return;
    }
  }

  /** Returns undefined if the condition doesn't hold. Never queues behind other requests. */
  async #write(method: Request["method"], condition: Headers, renew?: number): Promise<Response | undefined> {
    const path = target("kv", this.#bucket, { key: this.#key, renew });
    const timeoutMs = Math.min(renew ? this.#ttlMs : Infinity, this.#route.timeoutMs);
    try {
      return await this.#route.sendNow({ method, target: path, headers: condition, needsId: true }, timeoutMs);
    } catch (error) {
      if (error instanceof ConditionFailedError) return undefined;
      throw error;
    }
  }
}
