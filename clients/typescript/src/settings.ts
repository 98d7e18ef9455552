// Endpoints and credentials, from options or from the command line's variables.

import { firstLine } from "./credential-file.js";

const DEFAULT_ENDPOINT = "127.0.0.1:7411";

export interface ClientOptions {
  /** One or more nodes. Default: `STATOR_ENDPOINT`. */
  endpoints?: string | readonly string[];
  token?: string;
  user?: string;
  password?: string;
  /** The path of the CA's certificate (PEM). */
  cacert?: string;
  /** The path of the client's certificate (PEM), if nodes require one. */
  cert?: string;
  certKey?: string;
  /** How long a request is retried. Default: 10,000. */
  timeoutMs?: number;
  /** Whether to use the cluster's other members too. Default: true. */
  discover?: boolean;
  /** The number of regions in which a write must reach its quorum. Default: the bucket's `region_confirms`. */
  regionConfirms?: number | "quorum" | "all";
}

export function variable(name: string): string | undefined {
  return process.env[name] === "" ? undefined : process.env[name];
}

function secret(name: string): string | undefined {
  const file = variable(`${name}_FILE`);
  return variable(name) ?? (file && firstLine(file));
}

/** The paths of the CA's and the client's certificate. */
export function tlsFiles(options: ClientOptions): { ca?: string; cert?: string } {
  return { ca: options.cacert || variable("STATOR_CACERT"), cert: options.cert || variable("STATOR_CERT") };
}

function endpoint(text: string, defaultScheme: string): URL {
  const full = text.includes("://") ? text : `${defaultScheme}://${text}`;
  const url = URL.canParse(full) ? new URL(full) : undefined;
  if (!url || !["http:", "https:"].includes(url.protocol) || url.pathname !== "/" || url.username) {
    throw new TypeError(`an endpoint must look like http://${DEFAULT_ENDPOINT}, without a path or credentials`);
  }
  return url;
}

export function endpoints(options: ClientOptions): string[] {
  const given = options.endpoints ?? variable("STATOR_ENDPOINT") ?? DEFAULT_ENDPOINT;
  const { ca, cert } = tlsFiles(options);
  const scheme = ca || cert ? "https" : "http";
  const urls = (typeof given === "string" ? given.split(",") : given).map((text) => endpoint(text.trim(), scheme));
  if (new Set(urls.map((url) => url.protocol)).size !== 1) {
    throw new TypeError("give at least one endpoint, and use either http or https for all of them");
  }
  return urls.map((url) => url.origin);
}

export function credentials(options: ClientOptions): Record<string, string> {
  const user = options.user || (options.token ? undefined : variable("STATOR_USER"));
  if (user) {
    const password = options.password || (secret("STATOR_PASSWORD") ?? "");
    return { authorization: `Basic ${Buffer.from(`${user}:${password}`).toString("base64")}` };
  }
  const token = (options.token || (secret("STATOR_TOKEN") ?? "")).trim();
  if (/[^ -~]/.test(token)) {
    throw new TypeError("the token must be one line of ASCII, as printed by `stator user add --token`");
  }
  return token ? { authorization: `Bearer ${token}` } : {};
}
