// The waits of a client, all of which end when it is closed.

/** A longer timer fires at once. */
export const MAX_DELAY_MS = 2 ** 31 - 1;

export interface SleepOptions {
  signal?: AbortSignal;
  /** Set if the wait must not keep the process alive. */
  unref?: boolean;
}

export class Timers {
  readonly #sleepers = new Set<() => void>();
  #closed = false;

  /** Returns false if the wait was cut short by the signal or by `close`. */
  sleep(ms: number, { signal, unref }: SleepOptions = {}): Promise<boolean> {
    if (this.#closed || signal?.aborted) return Promise.resolve(false);
    return new Promise((resolve) => {
      const end = (hasElapsed: boolean): void => {
        clearTimeout(timer);
        this.#sleepers.delete(interrupt);
        signal?.removeEventListener("abort", interrupt);
        resolve(hasElapsed);
      };
      const interrupt = end.bind(undefined, false);
      const timer = setTimeout(end, Math.min(ms, MAX_DELAY_MS), true);
      if (unref) timer.unref();
      this.#sleepers.add(interrupt);
      signal?.addEventListener("abort", interrupt);
    });
  }

  close(): void {
    this.#closed = true;
    for (const interrupt of this.#sleepers) interrupt();
  }
}
