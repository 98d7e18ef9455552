import { Bucket, type BucketOptions } from "./bucket.js";
import { type ExactField, plainField } from "./documents.js";
import { Lock, type LockOptions } from "./lock.js";
import { Queues } from "./queues.js";
import { Route } from "./route.js";
import type { ClientOptions } from "./settings.js";
import { Counter, SortedSet, StatorMap, StatorSet, Writers } from "./types.js";

/** A cluster. Share one client in a process. Without options, it uses the variables of the command line. */
export class Client {
  readonly #route: Route;
  readonly #updates: Queues;
  readonly #writers = new Writers();

  constructor(options: ClientOptions | string | readonly string[] = {}) {
    const isEndpoints = typeof options === "string" || Array.isArray(options);
    this.#route = new Route(isEndpoints ? { endpoints: options } : (options as ClientOptions));
    this.#updates = new Queues(this.#route.timers, this.#route.timeoutMs);
  }

  /** A bucket of JSON values, or of those of a `codec`. */
  bucket<T = unknown>(name: string, options: BucketOptions<T> = {}): Bucket<T> {
    return new Bucket(this.#route, this.#updates, name, options);
  }

  counter(bucket: string, key: string): Counter {
    return new Counter(this.#route, this.#writers, bucket, key);
  }

  set(bucket: string, key: string): StatorSet {
    return new StatorSet(this.#route, this.#writers, bucket, key);
  }

  /** Its reads throw `PrecisionError` rather than round an integer. */
  map(bucket: string, key: string): StatorMap {
    return new StatorMap(this.#route, this.#writers, bucket, key, plainField);
  }

  /** Like `map`, but its reads return a bigint or a `PreciseNumber` where a `number` would be rounded. */
  exactMap(bucket: string, key: string): StatorMap<ExactField> {
    return new StatorMap(this.#route, this.#writers, bucket, key, (field) => field);
  }

  sortedSet(bucket: string, key: string): SortedSet {
    return new SortedSet(this.#route, this.#writers, bucket, key);
  }

  /** Takes a lock, or throws `LockHeldError`. The caller must release it. */
  lock(bucket: string, key: string, options: LockOptions = {}): Promise<Lock> {
    return Lock.acquire(this.#route, bucket, key, options);
  }

  /** Runs `work` with a lock, and releases it. */
  async withLock<T>(bucket: string, key: string, options: LockOptions, work: (lock: Lock) => Promise<T>): Promise<T> {
    const lock = await this.lock(bucket, key, options);
    let result: T;
    try {
      result = await work(lock);
    } catch (error) {
      // The work's own error matters more.
      await lock.release().catch(() => undefined);
      throw error;
    }
    await lock.release();
    return result;
  }

  /** Ends all connections, waits and renewals of locks. An idle client doesn't keep the process alive anyway. */
  close(): void {
    this.#route.close();
  }
}
