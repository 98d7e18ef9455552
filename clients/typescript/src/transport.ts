// One HTTP exchange. Unlike fetch, node:http takes a CA and reveals whether a failed request may have been sent.

import http from "node:http";
import https from "node:https";

import { type ClientOptions, credentials, secureContext } from "./settings.js";

export type Headers = Record<string, string>;

export interface Request {
  method: "GET" | "PUT" | "POST" | "DELETE";
  target: string;
  headers?: Headers;
  body?: Uint8Array | string;
  /** Set if it must not be sent again after an attempt with an unknown outcome. */
  atMostOnce?: boolean;
}

export interface Response {
  status: number;
  headers: Partial<Headers>;
  body: Buffer;
}

export class NoResponse extends Error {
  constructor(
    cause: string,
    readonly maybeSent = true,
    readonly timedOut = false,
  ) {
    super(cause);
  }
}

export interface Stream {
  status: number;
  headers: Partial<Headers>;
  chunks: AsyncIterable<Buffer>;
  read(): Promise<Response>;
}

export class Transport {
  readonly #agent: http.Agent;
  readonly #credentials: Headers;
  readonly #protocol: typeof http | typeof https;
  #closed = false;

  constructor(options: ClientOptions, encrypted: boolean) {
    this.#protocol = encrypted ? https : http;
    this.#agent = new this.#protocol.Agent({ keepAlive: true, ...(encrypted && { secureContext: secureContext(options) }) });
    this.#credentials = credentials(options);
  }

  /** Sends a request. It and its stream throw `NoResponse` if the node fails or is silent for `timeoutMs`. */
  open(node: string, request: Request, timeoutMs: number, signal?: AbortSignal): Promise<Stream> {
    if (this.#closed) throw new Error("the client is closed");
    const headers = { ...this.#credentials, ...request.headers };
    const options = { method: request.method, headers, agent: this.#agent, signal };
    const outgoing = this.#protocol.request(node + request.target, options);
    let connected = false;
    let timedOut = false;
    outgoing.once("socket", (socket) => {
      if (outgoing.reusedSocket) connected = true;
      else socket.once(this.#protocol === https ? "secureConnect" : "connect", () => (connected = true));
    });

    // Only waiting for the node is timed, so a slow consumer doesn't break its stream.
    async function timed<T>(waiting: Promise<T>): Promise<T> {
      const timer = setTimeout(() => {
        timedOut = true;
        outgoing.destroy();
      }, timeoutMs);
      try {
        return await waiting;
      } catch (error) {
        throw new NoResponse(timedOut ? "timed out" : String(error), connected, timedOut);
      } finally {
        clearTimeout(timer);
      }
    }

    async function* receive(incoming: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
      const chunks = incoming[Symbol.asyncIterator]();
      try {
        for (let next = await timed(chunks.next()); !next.done; next = await timed(chunks.next())) yield next.value;
      } finally {
        await chunks.return?.();
      }
    }

    const head = new Promise<http.IncomingMessage>((resolve, reject) => {
      outgoing.on("response", resolve).on("error", reject).end(request.body);
    });
    return timed(head).then((incoming) => {
      const [status, chunks] = [incoming.statusCode ?? 0, receive(incoming)];
      const headers = incoming.headers as Partial<Headers>;
      async function read(): Promise<Response> {
        const body = [];
        for await (const chunk of chunks) body.push(chunk);
        return { status, headers, body: Buffer.concat(body) };
      }
      return { status, headers, chunks, read };
    });
  }

  async exchange(node: string, request: Request, timeoutMs: number): Promise<Response | NoResponse> {
    try {
      return await (await this.open(node, request, timeoutMs)).read();
    } catch (error) {
      if (error instanceof NoResponse) return error;
      throw error;
    }
  }

  close(): void {
    this.#closed = true;
    this.#agent.destroy();
  }
}
