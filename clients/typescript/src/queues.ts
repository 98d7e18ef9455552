// One queue for each key that the client is updating.

import type { Timers } from "./timers.js";

interface Queue {
  /** Each is told whether it has the turn, or goes ahead without it. */
  waiting: ((hasTurn: boolean) => void)[];
  completed: number;
  /** Set while a timer watches for a stall. */
  watch?: AbortController;
}

export class Queues {
  readonly #queues = new Map<string, Queue>();
  readonly #timers: Timers;
  readonly #timeoutMs: number;

  constructor(timers: Timers, timeoutMs: number) {
    this.#timers = timers;
    this.#timeoutMs = timeoutMs;
  }

  /** Runs the updates of one key in the order of their arrival. */
  async run<T>(bucket: string, key: string, update: () => Promise<T>): Promise<T> {
    const name = JSON.stringify([bucket, key]);
    const existing = this.#queues.get(name);
    const queue = existing ?? { waiting: [], completed: 0 };
    this.#queues.set(name, queue);
    const hasTurn = !existing || (await this.#wait(queue));
    try {
      const result = await update();
      queue.completed++;
      return result;
    } finally {
      if (hasTurn) this.#passTurn(name, queue);
    }
  }

  #wait(queue: Queue): Promise<boolean> {
    if (!queue.watch) void this.#watch(queue);
    return new Promise((resolve) => queue.waiting.push(resolve));
  }

  /** If no update completes for a whole timeout, the waiting ones go ahead: the running one may be waiting for them. */
  async #watch(queue: Queue): Promise<void> {
    const { signal } = (queue.watch = new AbortController());
    let completed: number;
    do completed = queue.completed;
    while ((await this.#timers.sleep(this.#timeoutMs, { signal })) && completed !== queue.completed);
    if (signal.aborted) return;
    queue.watch = undefined;
    for (const resume of queue.waiting.splice(0)) resume(false);
  }

  #passTurn(name: string, queue: Queue): void {
    const next = queue.waiting.shift();
    if (next) {
      next(true);
    } else {
      queue.watch?.abort();
      this.#queues.delete(name);
    }
  }
}
