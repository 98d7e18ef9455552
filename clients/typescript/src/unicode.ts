import { isUtf8 } from "node:buffer";

/** Refuses text that UTF-8 can't hold. Encoding it would silently replace each lone surrogate. */
export function wellFormed(text: string): string {
  if (/\p{Surrogate}/u.test(text)) {
    throw new TypeError("the text has a lone surrogate, which UTF-8 can't hold: don't cut a string within a character");
  }
  return text;
}

/** Python's `surrogateescape` too lets U+DC80 to U+DCFF stand for the bytes that aren't UTF-8. */
const BYTE_BASE = 0xdc00;
const ESCAPED_BYTE = /([\udc80-\udcff])/u;

/** A key, a member or a field's text, which other clients may have written as any bytes. */
export function textOf(bytes: Buffer): string {
  if (isUtf8(bytes)) return bytes.toString();
  let text = "";
  for (let start = 0; start < bytes.length; ) {
    const rest = bytes.subarray(start);
    const length = [1, 2, 3, 4].find((count) => isUtf8(rest.subarray(0, count)));
    text += length ? rest.toString("utf8", 0, length) : String.fromCharCode(BYTE_BASE + rest.readUInt8());
    start += length ?? 1;
  }
  return text;
}

export function hasEscapedBytes(text: string): boolean {
  return ESCAPED_BYTE.test(text);
}

/** The inverse of `textOf`. It refuses other lone surrogates. */
export function bytesOfText(text: string): Buffer {
  const encode = (part: string): Buffer =>
    hasEscapedBytes(part) ? Buffer.of(part.charCodeAt(0) - BYTE_BASE) : Buffer.from(wellFormed(part));
  const bytes = Buffer.concat(text.split(ESCAPED_BYTE).map(encode));
  if (textOf(bytes) !== text) throw new TypeError("the text would be read back as other characters: remove its lone surrogates");
  return bytes;
}
