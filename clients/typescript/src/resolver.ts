// The addresses of host names.
//
// While the first name server is down, each lookup takes 5 s or more, which is longer than an attempt. So lookups run
// in the background, and a connection uses the last known addresses if a new lookup is slow.

import dns, { type LookupAddress } from "node:dns";
import { isIP, type LookupFunction } from "node:net";

import type { Timers } from "./timers.js";

/** How long an operation waits for the first address of an endpoint, before its own timeout starts. */
const FIRST_LOOKUP_TIMEOUT_MS = 30_000;
/** How long a lookup may take before the last known addresses are used. It must fit into a probe. */
const REFRESH_WAIT_MS = 200;
const MIN_REFRESH_INTERVAL_MS = 1000;

interface Lookup {
  endedAt?: number;
  /** The new addresses, or the last known ones once the lookup has proved slow. */
  addresses: Promise<LookupAddress[]>;
}

export class Resolver {
  readonly #seeds: string[];
  readonly #timers: Timers;
  readonly #lookups = new Map<string, Lookup>();
  readonly #known = new Map<string, LookupAddress[]>();
  #hasSeedAddress: boolean;
  #seedSearch: Promise<void> | undefined;

  constructor(endpoints: string[], timers: Timers) {
    this.#seeds = endpoints.map((endpoint) => new URL(endpoint).hostname.replace(/^\[|]$/g, ""));
    this.#timers = timers;
    this.#hasSeedAddress = this.#seeds.some(isIP);
  }

  /** Ends when one endpoint has an address, or none can get one. An attempt then reports the cause. */
  findSeedAddress(): Promise<void> | undefined {
    if (this.#hasSeedAddress) return undefined;
    return (this.#seedSearch ??= this.#searchSeeds().finally(() => (this.#seedSearch = undefined)));
  }

  async #searchSeeds(): Promise<void> {
    const found = Promise.any(this.#seeds.map((host) => this.#addresses(host))).then(() => (this.#hasSeedAddress = true));
    const ended = new AbortController();
    await Promise.race([found.catch(() => false), this.#timers.sleep(FIRST_LOOKUP_TIMEOUT_MS, { signal: ended.signal })]);
    ended.abort();
  }

  /** Replaces `dns.lookup` for a connection. */
  readonly lookup: LookupFunction = (host, { all }, callback) => {
    this.#addresses(host).then(
      (addresses) => {
        const [first] = addresses;
        if (all || !first) callback(null, addresses);
        else callback(null, first.address, first.family);
      },
      (error: unknown) => {
        callback(error as Error, []);
      },
    );
  };

  /** Starts a lookup, unless one is running or recent. */
  #addresses(host: string): Promise<LookupAddress[]> {
    const last = this.#lookups.get(host);
    const now = Date.now();
    if (last && Math.abs(now - (last.endedAt ?? now)) < MIN_REFRESH_INTERVAL_MS) return last.addresses;
    const known = this.#known.get(host);
    const lookup: Lookup = {
      addresses: new Promise((resolve, reject) => {
        const fallback = known && setTimeout(resolve, REFRESH_WAIT_MS, known);
        dns.lookup(host, { all: true, hints: dns.ADDRCONFIG }, (error, found) => {
          clearTimeout(fallback);
          lookup.endedAt = Date.now();
          if (error) {
            reject(error);
            return;
          }
          this.#known.set(host, found);
          resolve(found);
        });
      }),
    };
    this.#lookups.set(host, lookup);
    return lookup.addresses;
  }
}
