// The trusted CAs and the client's certificate, which are read again when they are renewed.

import { X509Certificate } from "node:crypto";
import { statSync } from "node:fs";
import https from "node:https";
import { resolve } from "node:path";
import { createSecureContext, type SecureContext } from "node:tls";

import { pem } from "./credential-file.js";
import { type ClientOptions, tlsFiles, variable } from "./settings.js";

type Connect = https.Agent["createConnection"];

/** Their paths, or their texts. */
interface Files {
  ca?: string;
  cert?: string;
  key?: string;
}

function pathsOf(options: ClientOptions): Files {
  const { ca, cert } = tlsFiles(options);
  const key = cert && (options.certKey || (variable("STATOR_CERT_KEY") ?? cert));
  // The program may change its directory later.
  return { ca: ca && resolve(ca), cert: cert && resolve(cert), key: key && resolve(key) };
}

function read({ ca, cert, key }: Files): Files {
  // Node.js would ignore an empty file.
  const text = (path?: string): string | undefined => path && `${pem(path)}\n`;
  return { ca: text(ca), cert: text(cert), key: text(key) };
}

function load(paths: Files, texts: Files): SecureContext {
  try {
    // Node.js would ignore anything but a certificate.
    if (texts.ca !== undefined) new X509Certificate(texts.ca);
  } catch (cause) {
    throw new TypeError(`${paths.ca ?? ""} must hold the CA's certificate as PEM`, { cause });
  }
  try {
    return createSecureContext(texts);
  } catch (cause) {
    const names = `${paths.cert ?? ""} and ${paths.key ?? ""}`;
    throw new TypeError(`${names} must hold a certificate and its unencrypted key as PEM`, { cause });
  }
}

/** Gives each new connection the current files. */
export class RenewingAgent extends https.Agent {
  readonly #paths: Files;
  #texts: Files;
  #context: SecureContext;

  constructor(options: ClientOptions, agentOptions: https.AgentOptions) {
    super(agentOptions);
    this.#paths = pathsOf(options);
    this.#texts = read(this.#paths);
    this.#context = load(this.#paths, this.#texts);
  }

  override createConnection(...[options, callback]: Parameters<Connect>): ReturnType<Connect> {
    try {
      this.#renew();
    } catch {
      // During a renewal, the files may be missing or may not match. The next connection tries again.
    }
    return super.createConnection({ ...options, secureContext: this.#context } as https.RequestOptions, callback);
  }

  #renew(): void {
    const { ca, cert, key } = this.#paths;
    // A pipe can be read only once.
    if ([ca, cert, key].some((path) => path && !statSync(path).isFile())) return;
    const texts = read(this.#paths);
    if (JSON.stringify(texts) === JSON.stringify(this.#texts)) return;
    this.#context = load(this.#paths, texts);
    this.#texts = texts;
  }
}
