// Reads files with passwords, tokens and certificates as the command line does.
// A file is UTF-8, or UTF-16 with a byte-order mark, and its lines end with LF, CRLF or CR.

import { closeSync, openSync, readSync } from "node:fs";

const MAX_FILE_BYTES = 16 << 20;

/** The first line that is not blank. Spaces are kept, since a password may begin or end with one. */
export function firstLine(path: string): string {
  const content = read(path);
  let line: string | undefined;
  try {
    line = lines(content, { fatal: true }).find((text) => text.trim());
  } catch {
    throw new TypeError(`${path} is not UTF-8 text: save it as UTF-8`);
  }
  if (line === undefined) throw new TypeError(`${path} is empty`);
  return line;
}

/** PEM as OpenSSL expects it. Comments between the sections may be in any encoding. */
export function pem(path: string): string {
  return lines(read(path), { fatal: false })
    .map((line) => line.trim())
    .join("\n");
}

function read(path: string): Buffer {
  const content = Buffer.allocUnsafe(MAX_FILE_BYTES + 1);
  let length = 0;
  let file: number | undefined;
  try {
    file = openSync(path, "r");
    for (let count = 1; count > 0; length += count) count = readSync(file, content, length, content.length - length, null);
  } catch (cause) {
    throw new TypeError(`${path} can't be read: ${(cause as Error).message}`, { cause });
  } finally {
    if (file !== undefined) closeSync(file);
  }
  if (length > MAX_FILE_BYTES) throw new TypeError(`${path} has more than ${MAX_FILE_BYTES >> 20} MiB: check the path`);
  return content.subarray(0, length);
}

function lines(content: Buffer, options: { fatal: boolean }): string[] {
  const encoding = { fffe: "utf-16le", feff: "utf-16be" }[content.toString("hex", 0, 2)] ?? "utf-8";
  const text = new TextDecoder(encoding, options).decode(content);
  // A mark can begin any line: `cat a.pem b.pem` keeps that of the second file.
  return text.split(/\r\n|\r|\n/).map((line) => line.replace(/^\ufeff+/, ""));
}
