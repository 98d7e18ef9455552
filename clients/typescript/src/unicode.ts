/** Refuses text that UTF-8 can't hold. Encoding it would silently replace each lone surrogate. */
export function wellFormed(text: string): string {
  if (/\p{Surrogate}/u.test(text)) {
    throw new TypeError("the text has a lone surrogate, which UTF-8 can't hold: don't cut a string within a character");
  }
  return text;
}
