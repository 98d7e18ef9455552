// One HTTP exchange. Unlike fetch, node:http takes a CA and reveals whether a failed request may have been sent.

import http from "node:http";
import https from "node:https";
import type { LookupFunction, Socket } from "node:net";

import { ClosedError } from "./errors.js";
import { type ClientOptions, credentials } from "./settings.js";
import { MAX_DELAY_MS } from "./timers.js";
import { RenewingAgent } from "./tls.js";

/** Nodes close a connection after 60 s. */
const MAX_IDLE_MS = 20_000;
/** As in the nodes. The default is too small for an object's metadata, or for a cursor with a long member. */
const MAX_HEADER_BYTES = 128 << 10;
const UPLOAD_CHUNK_BYTES = 64 << 10;

export type Headers = Record<string, string>;

export interface Request {
  method: "GET" | "PUT" | "POST" | "DELETE";
  target: string;
  headers?: Headers;
  body?: Uint8Array | string;
  /** Set if it must not be sent again after an attempt with an unknown outcome. */
  atMostOnce?: boolean;
  /** Set for a tally, which has an id, and for a batch of reads. */
  harmlessIfLate?: boolean;
  /** Set for a write of a strong key. All its attempts get the same idempotency key. */
  needsId?: boolean;
  /** How many members of a collection it changes. */
  members?: number;
  /** A shorter timeout for connecting, including the TLS handshake. */
  connectTimeoutMs?: number;
  /** Consumes the body of a 200 as it arrives. */
  receive?: (chunks: AsyncIterable<Buffer>) => Promise<void>;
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

/** Sends a large body in chunks, since only their completion shows that the upload is making progress. */
function upload(outgoing: http.ClientRequest, body: Request["body"], onProgress: () => void): void {
  if (body === undefined || body.length <= UPLOAD_CHUNK_BYTES) {
    outgoing.end(body);
    return;
  }
  const bytes = typeof body === "string" ? Buffer.from(body) : body;
  const writeFrom = (start: number): void => {
    const end = start + UPLOAD_CHUNK_BYTES;
    if (end >= bytes.length) {
      outgoing.end(bytes.subarray(start));
      return;
    }
    outgoing.write(bytes.subarray(start, end), (error) => {
      if (error || outgoing.destroyed) return;
      onProgress();
      writeFrom(end);
    });
  };
  outgoing.setHeader("content-length", bytes.length);
  writeFrom(0);
}

export class Transport {
  readonly #agent: http.Agent;
  readonly #credentials: Headers;
  readonly #protocol: typeof http | typeof https;
  /** When each socket's last request began. Its end is no guide, since a blocked event loop notices that late. */
  readonly #lastUsed = new WeakMap<Socket, number>();
  #closed = false;

  constructor(options: ClientOptions, encrypted: boolean, lookup: LookupFunction) {
    this.#protocol = encrypted ? https : http;
    const pooling = { keepAlive: true, timeout: MAX_IDLE_MS, lookup };
    this.#agent = encrypted ? new RenewingAgent(options, pooling) : new http.Agent(pooling);
    this.#credentials = credentials(options);
  }

  /** Sends a request. It and its stream throw `NoResponse` if the node fails or is silent for `timeoutMs`. */
  async open(node: string, request: Request, timeoutMs: number, signal?: AbortSignal): Promise<Stream> {
    for (;;) {
      const stream = await this.#openUnlessStale(node, request, timeoutMs, signal);
      if (stream) return stream;
    }
  }

  /** Returns undefined, without having sent anything, if the pool's socket was idle for so long that it may be closed. */
  async #openUnlessStale(
    node: string,
    request: Request,
    timeoutMs: number,
    signal?: AbortSignal,
  ): Promise<Stream | undefined> {
    this.checkOpen();
    const options = { method: request.method, agent: this.#agent, maxHeaderSize: MAX_HEADER_BYTES, signal };
    const outgoing = this.#protocol.request(node + request.target, {
      ...options,
      headers: { ...this.#credentials, ...request.headers },
    });
    let connected = false;
    let timedOut = false;
    let timer: NodeJS.Timeout | undefined;

    function timeOut(): void {
      timedOut = true;
      outgoing.destroy();
    }

    function requireConnection(): void {
      // If the event loop was blocked, the connection may be there already.
      setImmediate(() => {
        if (!connected) timeOut();
      });
    }

    // Only waiting for the node is timed, so a slow consumer doesn't break its stream.
    async function timed<T>(waiting: Promise<T>): Promise<T> {
      let expiry: NodeJS.Immediate | undefined;
      timer = setTimeout(() => {
        // If the event loop was blocked, the response may be there already.
        expiry = setImmediate(timeOut);
      }, Math.min(timeoutMs, MAX_DELAY_MS));
      try {
        return await waiting;
      } catch (error) {
        throw new NoResponse(timedOut ? "timed out" : String(error), connected, timedOut);
      } finally {
        clearTimeout(timer);
        clearImmediate(expiry);
        timer = undefined;
      }
    }

    async function* receive(incoming: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
      const chunks = incoming[Symbol.asyncIterator]();
      try {
        for (let next = await timed(chunks.next()); !next.done; next = await timed(chunks.next())) yield next.value;
      } finally {
        await chunks.return?.();
        // A node may refuse a body before it has all of it.
        if (!outgoing.writableEnded) outgoing.destroy();
      }
    }

    const head = new Promise<http.IncomingMessage | undefined>((resolve, reject) => {
      outgoing.on("response", resolve).on("error", reject);
      outgoing.once("socket", (socket) => {
        // Unlike the monotonic clock, this one also advances while the machine is suspended.
        const now = Date.now();
        if (Math.abs(now - (this.#lastUsed.get(socket) ?? now)) > MAX_IDLE_MS) {
          resolve(undefined);
          outgoing.destroy();
          return;
        }
        this.#lastUsed.set(socket, now);
        if (outgoing.reusedSocket) connected = true;
        else socket.once(this.#protocol === https ? "secureConnect" : "connect", () => (connected = true));
        upload(outgoing, request.body, () => timer?.refresh());
      });
    });
    const connectMs = Math.min(request.connectTimeoutMs ?? 0, MAX_DELAY_MS);
    const connectTimer = connectMs ? setTimeout(requireConnection, connectMs) : undefined;
    const incoming = await timed(head).finally(() => {
      clearTimeout(connectTimer);
    });
    if (!incoming) return undefined;
    const [status, chunks] = [incoming.statusCode ?? 0, receive(incoming)];
    const headers = incoming.headers as Partial<Headers>;
    async function read(): Promise<Response> {
      const body = [];
      if (status === 200 && request.receive) await request.receive(chunks);
      else for await (const chunk of chunks) body.push(chunk);
      return { status, headers, body: Buffer.concat(body) };
    }
    return { status, headers, chunks, read };
  }

  async exchange(node: string, request: Request, timeoutMs: number): Promise<Response | NoResponse> {
    try {
      return await (await this.open(node, request, timeoutMs)).read();
    } catch (error) {
      if (error instanceof NoResponse) return error;
      // The operation must still report its earlier attempts.
      if (error instanceof ClosedError) return new NoResponse(error.message, false);
      throw error;
    }
  }

  checkOpen(): void {
    if (this.#closed) throw new ClosedError("the client is closed: create a new one");
  }

  close(): void {
    this.#closed = true;
    this.#agent.destroy();
  }
}
