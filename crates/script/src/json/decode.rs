//! `cjson.decode`.

use mlua::{Error, Lua, Table, Value};

use super::MAX_DEPTH;
use super::settings::{Settings, Switch};
use crate::budget::Budget;

pub(super) fn decode(
    lua: &Lua,
    text: &[u8],
    settings: &Settings,
    budget: &Budget,
) -> Result<Value, Error> {
    if matches!(text, [0, _, ..] | [_, 0, ..]) {
        return Err(Error::runtime("JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut decoder = Decoder { lua, settings, budget, text, start: 0, at: 0, token: Token::End };
    decoder.advance()?;
    let value = decoder.value(0)?;
    match decoder.token {
        Token::End => Ok(value),
        _ => Err(decoder.unexpected("the end")),
    }
}

enum Token {
    Scalar(Value),
    /// One of `{}[]:,`.
    Mark(u8),
    End,
    /// With what is wrong.
    Invalid(&'static str),
}

impl Token {
    fn name(&self) -> &'static str {
        match self {
            Self::Scalar(Value::String(_)) => "T_STRING",
            Self::Scalar(Value::Number(_)) => "T_NUMBER",
            Self::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Self::Scalar(_) => "T_NULL",
            Self::Mark(b'{') => "T_OBJ_BEGIN",
            Self::Mark(b'}') => "T_OBJ_END",
            Self::Mark(b'[') => "T_ARR_BEGIN",
            Self::Mark(b']') => "T_ARR_END",
            Self::Mark(b':') => "T_COLON",
            Self::Mark(_) => "T_COMMA",
            Self::End => "T_END",
            Self::Invalid(problem) => problem,
        }
    }
}

struct Decoder<'a> {
    lua: &'a Lua,
    settings: &'a Settings,
    budget: &'a Budget,
    text: &'a [u8],
    /// The next token that the grammar has to accept.
    token: Token,
    /// Where it begins, or where it is wrong.
    start: usize,
    /// Where it ends.
    at: usize,
}

/// The grammar.
impl Decoder<'_> {
    fn value(&mut self, depth: usize) -> Result<Value, Error> {
        let close = match self.token {
            Token::Mark(b'[') => b']',
            Token::Mark(b'{') => b'}',
            _ => return self.scalar(),
        };
        let table = self.open(depth + 1)?;
        let mut count = 0;
        while let Some(key) = self.next_key(close, count)? {
            self.value(depth + 1).and_then(|value| table.raw_set(key, value))?;
            count += 1;
        }
        Ok(Value::Table(table))
    }

    fn scalar(&mut self) -> Result<Value, Error> {
        let Token::Scalar(value) = &self.token else { return Err(self.unexpected("value")) };
        let value = value.clone();
        self.advance().map(|()| value)
    }

    fn open(&mut self, depth: usize) -> Result<Table, Error> {
        if depth > self.settings.decode_depth.min(MAX_DEPTH) {
            return Err(Error::runtime(format!(
                "Found too many nested data structures ({depth}) at character {}",
                self.at
            )));
        }
        self.advance()?;
        self.lua.create_table()
    }

    /// Reads up to the next value of an array or object that has `count` of them so far, or past its end.
    fn next_key(&mut self, close: u8, count: i64) -> Result<Option<Value>, Error> {
        let is_array = close == b']';
        if self.accept(close)? {
            return Ok(None);
        }
        if count > 0 && !self.accept(b',')? {
            return Err(self.unexpected(if is_array {
                "comma or array end"
            } else {
                "comma or object end"
            }));
        }
        if is_array {
            return Ok(Some(Value::Integer(count + 1)));
        }
        if !matches!(self.token, Token::Scalar(Value::String(_))) {
            return Err(self.unexpected("object key string"));
        }
        let key = self.scalar()?;
        if self.accept(b':')? { Ok(Some(key)) } else { Err(self.unexpected("colon")) }
    }

    fn accept(&mut self, mark: u8) -> Result<bool, Error> {
        if !matches!(self.token, Token::Mark(found) if found == mark) {
            return Ok(false);
        }
        self.advance().map(|()| true)
    }

    fn unexpected(&self, expected: &str) -> Error {
        let (found, position) = (self.token.name(), self.start + 1);
        Error::runtime(format!("Expected {expected} but found {found} at character {position}"))
    }
}

/// The tokens.
impl Decoder<'_> {
    fn advance(&mut self) -> Result<(), Error> {
        self.budget.check_time()?;
        self.at += span(&self.text[self.at..], |byte| b" \t\n\r".contains(byte));
        self.start = self.at;
        let rest = &self.text[self.at..];
        let is_lenient = self.settings.decode_invalid_numbers == Switch::On;
        let (token, length) = match rest {
            [] | [0, ..] => (Token::End, 0),
            [mark @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Mark(*mark), 1),
            [b'"', ..] => {
                let mut memory = self.budget.reservation(self.lua);
                match string(rest, memory.vector(escaped_length(rest))?) {
                    Ok((text, length)) => {
                        (Token::Scalar(Value::String(self.lua.create_string(text)?)), length)
                    }
                    Err((problem, offset)) => {
                        self.start += offset;
                        (Token::Invalid(problem), 0)
                    }
                }
            }
            _ if rest.starts_with(b"true") => (Token::Scalar(Value::Boolean(true)), 4),
            _ if rest.starts_with(b"false") => (Token::Scalar(Value::Boolean(false)), 5),
            _ if rest.starts_with(b"null") => (Token::Scalar(Value::NULL), 4),
            [b'-' | b'0'..=b'9', ..] => self.number(rest, is_lenient)?,
            _ if is_lenient && (rest[0] == b'+' || word_length(rest).is_some()) => {
                self.number(rest, true)?
            }
            _ => (Token::Invalid("invalid token"), 0),
        };
        self.token = token;
        self.at += length;
        Ok(())
    }

    /// If `is_lenient`, all that C takes for a number: also `+1`, `01`, `0x1f`, `inf` and `nan`.
    fn number(&self, text: &[u8], is_lenient: bool) -> Result<(Token, usize), Error> {
        let sign = usize::from(matches!(text, [b'+' | b'-', ..]));
        let unsigned = &text[sign..];
        let word = word_length(unsigned);
        let is_json = word.is_none() && !matches!(unsigned, [b'0', b'0'..=b'9' | b'x' | b'X', ..]);
        let hexadecimal = match unsigned {
            [b'0', b'x' | b'X', digits @ ..] => numeral_length(digits, u8::is_ascii_hexdigit, b'p'),
            _ => None,
        };
        let length = word
            .or(hexadecimal.map(|length| length + 2))
            .or_else(|| numeral_length(unsigned, u8::is_ascii_digit, b'e'));
        let numeral = &text[..sign + length.unwrap_or_default()];
        let number = if hexadecimal.is_some() {
            self.lua.coerce_number(Value::String(self.lua.create_string(numeral)?))?
        } else {
            str::from_utf8(numeral).ok().and_then(|numeral| numeral.parse().ok())
        };
        Ok(match number.filter(|_| is_lenient || is_json) {
            Some(number) => (Token::Scalar(Value::Number(number)), numeral.len()),
            None => (Token::Invalid("invalid number"), 0),
        })
    }
}

/// How many bytes at the beginning pass the test.
fn span(text: &[u8], test: fn(&u8) -> bool) -> usize {
    text.iter().take_while(|byte| test(byte)).count()
}

/// The length of the word for a number that the text begins with.
fn word_length(text: &[u8]) -> Option<usize> {
    let begins_with = |word: &&str| {
        text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
    };
    ["infinity", "inf", "nan"].into_iter().find(begins_with).map(str::len)
}

/// The length of the digits, fraction and exponent that the text begins with.
fn numeral_length(text: &[u8], is_digit: fn(&u8) -> bool, exponent_mark: u8) -> Option<usize> {
    let mut length = span(text, is_digit);
    if text.get(length) == Some(&b'.') {
        length += 1 + span(&text[length + 1..], is_digit);
    }
    if matches!(&text[..length], b"" | b".") {
        return None;
    }
    if text.get(length).is_some_and(|mark| mark.eq_ignore_ascii_case(&exponent_mark)) {
        let digits = length + 1 + usize::from(matches!(text.get(length + 1), Some(b'+' | b'-')));
        let count = span(&text[digits..], u8::is_ascii_digit);
        if count > 0 {
            length = digits + count;
        }
    }
    Some(length)
}

/// The length of the string that the text begins with, as it is written. Its value is no longer.
fn escaped_length(text: &[u8]) -> usize {
    let mut at = 1;
    while let Some(offset) = text.get(at..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
        at += offset;
        if text[at] == b'"' {
            return at;
        }
        at += 2;
    }
    text.len()
}

/// The string that the text begins with and its length with the quotes, or what is wrong and where.
fn string(text: &[u8], mut out: Vec<u8>) -> Result<(Vec<u8>, usize), (&'static str, usize)> {
    let mut at = 1;
    loop {
        let plain = span(&text[at..], |byte| !matches!(byte, 0 | b'"' | b'\\'));
        out.extend(&text[at..at + plain]);
        at += plain;
        match &text[at..] {
            [b'"', ..] => return Ok((out, at + 1)),
            escape @ [b'\\', b'u', ..] => {
                let character = unicode(escape).ok_or(("invalid unicode escape code", at))?;
                out.extend(character.encode_utf8(&mut [0; 4]).bytes());
                at += UNICODE_ESCAPE_BYTES * character.len_utf16();
            }
            [b'\\', rest @ ..] => {
                out.push(match rest.first() {
                    Some(&byte @ (b'"' | b'\\' | b'/')) => byte,
                    Some(b'b') => 0x08,
                    Some(b'f') => 0x0c,
                    Some(b'n') => b'\n',
                    Some(b'r') => b'\r',
                    Some(b't') => b'\t',
                    _ => return Err(("invalid escape code", at)),
                });
                at += 2;
            }
            _ => return Err(("unexpected end of string", at)),
        }
    }
}

const UNICODE_ESCAPE_BYTES: usize = 6;

/// The character of one `\uXXXX`, or of two that are a surrogate pair.
fn unicode(text: &[u8]) -> Option<char> {
    let units = text.chunks_exact(UNICODE_ESCAPE_BYTES).map_while(|escape| {
        let mut digits = escape.strip_prefix(br"\u")?.iter();
        digits.try_fold(0, |unit, &digit| Some(unit * 16 + char::from(digit).to_digit(16)? as u16))
    });
    char::decode_utf16(units).next()?.ok()
}
