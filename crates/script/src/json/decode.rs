//! The implementation of `cjson.decode`.

use mlua::{Error, Lua, Table, Value};

use super::MAX_DEPTH;
use super::settings::{Settings, Switch};
use crate::budget::ScriptBudget;

pub(super) fn decode(
    lua: &Lua,
    text: &[u8],
    settings: &Settings,
    budget: &ScriptBudget,
) -> Result<Value, Error> {
    if matches!(text, [0, _, ..] | [_, 0, ..]) {
        return Err(Error::runtime("JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut decoder =
        Decoder { lua, settings, budget, text, start: 0, position: 0, token: Token::End };
    decoder.advance()?;
    let value = decoder.parse_value(0)?;
    match decoder.token {
        Token::End => Ok(value),
        _ => Err(decoder.unexpected("the end")),
    }
}

enum Token {
    Scalar(Value),
    /// One of `{}[]:,`.
    Punct(u8),
    End,
    /// A lexing error, with its description.
    Invalid(&'static str),
}

impl Token {
    fn name(&self) -> &'static str {
        match self {
            Self::Scalar(Value::String(_)) => "T_STRING",
            Self::Scalar(Value::Number(_)) => "T_NUMBER",
            Self::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Self::Scalar(_) => "T_NULL",
            Self::Punct(b'{') => "T_OBJ_BEGIN",
            Self::Punct(b'}') => "T_OBJ_END",
            Self::Punct(b'[') => "T_ARR_BEGIN",
            Self::Punct(b']') => "T_ARR_END",
            Self::Punct(b':') => "T_COLON",
            Self::Punct(_) => "T_COMMA",
            Self::End => "T_END",
            Self::Invalid(problem) => problem,
        }
    }
}

struct Decoder<'a> {
    lua: &'a Lua,
    settings: &'a Settings,
    budget: &'a ScriptBudget,
    text: &'a [u8],
    /// The lookahead token.
    token: Token,
    /// The offset of the token's start, or of the error in it.
    start: usize,
    /// The offset just past the token.
    position: usize,
}

/// The parser.
impl Decoder<'_> {
    fn parse_value(&mut self, depth: usize) -> Result<Value, Error> {
        let close = match self.token {
            Token::Punct(b'[') => b']',
            Token::Punct(b'{') => b'}',
            _ => return self.parse_scalar(),
        };
        let table = self.open_table(depth + 1)?;
        let mut count = 0;
        while let Some(key) = self.next_key(close, count)? {
            self.parse_value(depth + 1).and_then(|value| table.raw_set(key, value))?;
            count += 1;
        }
        Ok(Value::Table(table))
    }

    fn parse_scalar(&mut self) -> Result<Value, Error> {
        let Token::Scalar(value) = &self.token else { return Err(self.unexpected("value")) };
        let value = value.clone();
        self.advance().map(|()| value)
    }

    fn open_table(&mut self, depth: usize) -> Result<Table, Error> {
        if depth > self.settings.max_decode_depth.min(MAX_DEPTH) {
            return Err(Error::runtime(format!(
                "Found too many nested data structures ({depth}) at character {}",
                self.position
            )));
        }
        self.advance()?;
        self.lua.create_table()
    }

    /// Returns the next key of an array or object that has `count` entries so far. At the end, consumes
    /// `close` and returns `None`.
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
        let key = self.parse_scalar()?;
        if self.accept(b':')? { Ok(Some(key)) } else { Err(self.unexpected("colon")) }
    }

    fn accept(&mut self, punct: u8) -> Result<bool, Error> {
        if !matches!(self.token, Token::Punct(actual) if actual == punct) {
            return Ok(false);
        }
        self.advance().map(|()| true)
    }

    fn unexpected(&self, expected: &str) -> Error {
        let (actual, position) = (self.token.name(), self.start + 1);
        Error::runtime(format!("Expected {expected} but found {actual} at character {position}"))
    }
}

/// The lexer.
impl Decoder<'_> {
    fn advance(&mut self) -> Result<(), Error> {
        self.budget.check_time()?;
        self.position += span(&self.text[self.position..], |byte| b" \t\n\r".contains(byte));
        self.start = self.position;
        let rest = &self.text[self.position..];
        let is_lenient = self.settings.decode_invalid_numbers == Switch::On;
        let (token, length) = match rest {
            [] | [0, ..] => (Token::End, 0),
            [punct @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Punct(*punct), 1),
            [b'"', ..] => {
                let mut reservation = self.budget.reservation(self.lua);
                match lex_string(rest, reservation.alloc_vec(escaped_length(rest))?) {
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
            [b'-' | b'0'..=b'9', ..] => self.lex_number(rest, is_lenient)?,
            _ if is_lenient && (rest[0] == b'+' || non_finite_length(rest).is_some()) => {
                self.lex_number(rest, true)?
            }
            _ => (Token::Invalid("invalid token"), 0),
        };
        self.token = token;
        self.position += length;
        Ok(())
    }

    /// Lexes a number. If `is_lenient`, accepts everything that C does, including `+1`, `01`, `0x1f`, `inf`
    /// and `nan`.
    fn lex_number(&self, text: &[u8], is_lenient: bool) -> Result<(Token, usize), Error> {
        let sign_len = usize::from(matches!(text, [b'+' | b'-', ..]));
        let unsigned = &text[sign_len..];
        let word_len = non_finite_length(unsigned);
        let is_json =
            word_len.is_none() && !matches!(unsigned, [b'0', b'0'..=b'9' | b'x' | b'X', ..]);
        let hex_len = match unsigned {
            [b'0', b'x' | b'X', digits @ ..] => numeral_length(digits, u8::is_ascii_hexdigit, b'p'),
            _ => None,
        };
        let length = word_len
            .or(hex_len.map(|length| length + 2))
            .or_else(|| numeral_length(unsigned, u8::is_ascii_digit, b'e'));
        let numeral = &text[..sign_len + length.unwrap_or_default()];
        let number = if hex_len.is_some() {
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

/// The number of leading bytes that satisfy `predicate`.
fn span(text: &[u8], predicate: fn(&u8) -> bool) -> usize {
    text.iter().take_while(|byte| predicate(byte)).count()
}

/// The length of a leading `infinity`, `inf` or `nan`, if any.
fn non_finite_length(text: &[u8]) -> Option<usize> {
    let is_prefix = |word: &&str| {
        text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
    };
    ["infinity", "inf", "nan"].into_iter().find(is_prefix).map(str::len)
}

/// The length of a leading numeral: digits, fraction and exponent.
fn numeral_length(text: &[u8], is_digit: fn(&u8) -> bool, exponent_mark: u8) -> Option<usize> {
    let mut length = span(text, is_digit);
    if text.get(length) == Some(&b'.') {
        length += 1 + span(&text[length + 1..], is_digit);
    }
    if matches!(&text[..length], b"" | b".") {
        return None;
    }
    if text.get(length).is_some_and(|byte| byte.eq_ignore_ascii_case(&exponent_mark)) {
        let digits_start =
            length + 1 + usize::from(matches!(text.get(length + 1), Some(b'+' | b'-')));
        let count = span(&text[digits_start..], u8::is_ascii_digit);
        if count > 0 {
            length = digits_start + count;
        }
    }
    Some(length)
}

/// The escaped length of the string at the start of `text`, which is an upper bound for its decoded length.
fn escaped_length(text: &[u8]) -> usize {
    let mut position = 1;
    while let Some(offset) =
        text.get(position..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest))
    {
        position += offset;
        if text[position] == b'"' {
            return position;
        }
        position += 2;
    }
    text.len()
}

/// Unescapes the string at the start of `text`. Returns it with its source length, including quotes, or an
/// error and its offset.
fn lex_string(text: &[u8], mut out: Vec<u8>) -> Result<(Vec<u8>, usize), (&'static str, usize)> {
    let mut position = 1;
    loop {
        let literal_len = span(&text[position..], |byte| !matches!(byte, 0 | b'"' | b'\\'));
        out.extend(&text[position..position + literal_len]);
        position += literal_len;
        match &text[position..] {
            [b'"', ..] => return Ok((out, position + 1)),
            escape @ [b'\\', b'u', ..] => {
                let character = decode_unicode_escape(escape)
                    .ok_or(("invalid unicode escape code", position))?;
                out.extend(character.encode_utf8(&mut [0; 4]).bytes());
                position += UNICODE_ESCAPE_BYTES * character.len_utf16();
            }
            [b'\\', rest @ ..] => {
                out.push(match rest.first() {
                    Some(&byte @ (b'"' | b'\\' | b'/')) => byte,
                    Some(b'b') => 0x08,
                    Some(b'f') => 0x0c,
                    Some(b'n') => b'\n',
                    Some(b'r') => b'\r',
                    Some(b't') => b'\t',
                    _ => return Err(("invalid escape code", position)),
                });
                position += 2;
            }
            _ => return Err(("unexpected end of string", position)),
        }
    }
}

const UNICODE_ESCAPE_BYTES: usize = 6;

/// Decodes one `\uXXXX` escape, or a surrogate pair.
fn decode_unicode_escape(text: &[u8]) -> Option<char> {
    let units = text.chunks_exact(UNICODE_ESCAPE_BYTES).map_while(|escape| {
        let mut digits = escape.strip_prefix(br"\u")?.iter();
        digits.try_fold(0, |unit, &digit| Some(unit * 16 + char::from(digit).to_digit(16)? as u16))
    });
    char::decode_utf16(units).next()?.ok()
}
