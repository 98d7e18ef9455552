//! Patterns of Lua, matched within a time. The library's own matcher can't be interrupted, and some patterns keep it busy
//! for hours.

mod set;

use std::ops::Range;
use std::rc::Rc;

use memchr::memmem;
use mlua::{Error, Function, Lua, LuaString, MultiValue, Value};

use self::set::Set;
use crate::budget::Budget;
use crate::error::located;

/// How many steps pass between two checks of the time.
const CHECK_INTERVAL: usize = 10_000;
/// Nothing interrupts the parsing of a pattern. Text without special characters may be longer.
const MAX_PATTERN_BYTES: usize = 256 * 1024;
/// How many parts of a pattern may wait for those that follow.
const DEPTH: u32 = 1000;
const CAPTURES: usize = 32;

/// `search(text, pattern, init, is_plain)`: the first and the last place of the first match, then its captures; nil if
/// there is none.
pub(crate) fn search(lua: &Lua, budget: Rc<Budget>) -> Result<Function, Error> {
    type Arguments = (LuaString, LuaString, i64, bool);
    let search = move |lua: &Lua, (text, pattern, init, is_plain): Arguments| {
        budget.check_time()?;
        let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
        let length = i64::try_from(text.len()).unwrap_or(i64::MAX);
        let from = if init < 0 { init + length } else { init - 1 }.max(0);
        let Some(from) = usize::try_from(from).ok().filter(|&from| from <= text.len()) else {
            return Ok(MultiValue::from_vec(vec![Value::Nil]));
        };
        let found = if is_plain {
            let first = memmem::find(&text[from..], &pattern).map(|first| first + from);
            first.map(|first| (first..first + pattern.len(), Vec::new()))
        } else {
            if pattern.len() > MAX_PATTERN_BYTES {
                return Err(Error::runtime(format!(
                    "the pattern has more than {MAX_PATTERN_BYTES} bytes: shorten it, or use a plain find"
                )));
            }
            let mut memory = budget.reservation(lua);
            let parts = memory.vector(pattern.len())?;
            let pattern = Pattern::parse(&pattern, parts).map_err(Error::runtime)?;
            pattern.find(&text, from, &budget)?
        };
        let Some((place, captures)) = found else {
            return Ok(MultiValue::from_vec(vec![Value::Nil]));
        };
        let number = |place: usize| Value::Integer(i64::try_from(place).unwrap_or(i64::MAX));
        let mut results = vec![number(place.start + 1), number(place.end)];
        for capture in captures {
            results.push(match capture {
                Capture::Text(place) => Value::String(lua.create_string(&text[place])?),
                Capture::Place(place) => number(place + 1),
                Capture::Open(_) => return Err(Error::runtime("unfinished capture")),
            });
        }
        Ok(MultiValue::from_vec(results))
    };
    lua.create_function(move |lua, arguments| {
        search(lua, arguments).map_err(|error| located(lua, error))
    })
}

#[derive(Clone, Debug, PartialEq)]
struct Pattern {
    /// Whether it matches only where the search begins.
    is_anchored: bool,
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq)]
enum Part {
    Byte(Set, Times),
    Open,
    Close,
    /// `()`: where it is.
    Place,
    /// `%1`: what a capture has matched.
    Same(usize),
    /// `%b()`
    Balanced(u8, u8),
    /// `%f[set]`: the first byte of a set after one that is not of it.
    Frontier(Set),
    /// `$`
    End,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Times {
    Once,
    /// `?`
    AtMostOnce,
    /// `*` and `+`
    Most {
        least: usize,
    },
    /// `-`
    Fewest,
}

/// Where a match is, and its captures.
type Match = (Range<usize>, Vec<Capture>);

#[derive(Clone, Debug, PartialEq)]
enum Capture {
    Open(usize),
    Text(Range<usize>),
    Place(usize),
}

impl Pattern {
    /// `parts` is empty, and has room for one part for each byte.
    fn parse(pattern: &[u8], mut parts: Vec<Part>) -> Result<Self, &'static str> {
        let is_anchored = pattern.first() == Some(&b'^');
        let mut rest = &pattern[usize::from(is_anchored)..];
        while let Some((&first, after)) = rest.split_first() {
            rest = after;
            parts.push(match first {
                b'(' if rest.first() == Some(&b')') => {
                    rest = &rest[1..];
                    Part::Place
                }
                b'(' => Part::Open,
                b')' => Part::Close,
                b'$' if rest.is_empty() => Part::End,
                b'%' if matches!(rest, [b'1'..=b'9', ..]) => {
                    let number = usize::from(rest[0] - b'1');
                    rest = &rest[1..];
                    Part::Same(number)
                }
                b'%' if rest.first() == Some(&b'b') => {
                    let [_, open, close, after @ ..] = rest else {
                        return Err("malformed pattern (missing arguments to '%b')");
                    };
                    rest = after;
                    Part::Balanced(*open, *close)
                }
                b'%' if rest.first() == Some(&b'f') => {
                    let [_, b'[', after @ ..] = rest else {
                        return Err("missing '[' after '%f' in pattern");
                    };
                    rest = after;
                    Part::Frontier(Set::parse(&mut rest)?)
                }
                first => {
                    let set = match first {
                        b'[' => Set::parse(&mut rest)?,
                        b'%' => {
                            let class = rest.split_off_first();
                            Set::class(*class.ok_or("malformed pattern (ends with '%')")?)
                        }
                        b'.' => Set::ALL,
                        byte => Set::of(byte),
                    };
                    let times = match rest.first() {
                        Some(b'?') => Times::AtMostOnce,
                        Some(b'*') => Times::Most { least: 0 },
                        Some(b'+') => Times::Most { least: 1 },
                        Some(b'-') => Times::Fewest,
                        _ => Times::Once,
                    };
                    rest = &rest[usize::from(times != Times::Once)..];
                    Part::Byte(set, times)
                }
            });
        }
        let captures = parts.iter().filter(|part| matches!(part, Part::Open | Part::Place));
        if captures.count() > CAPTURES {
            return Err("too many captures");
        }
        Ok(Self { is_anchored, parts })
    }

    /// The first match from a place on, with its captures.
    fn find(&self, text: &[u8], from: usize, budget: &Budget) -> Result<Option<Match>, Error> {
        let last = if self.is_anchored { from } else { text.len() };
        let mut run =
            Run { text, parts: &self.parts, captures: Vec::new(), steps: 0, depth: 0, budget };
        for start in from..=last {
            if let Some(end) = run.matches(0, start)? {
                return Ok(Some((start..end, run.captures)));
            }
        }
        Ok(None)
    }
}

/// A search under way.
struct Run<'a> {
    text: &'a [u8],
    parts: &'a [Part],
    captures: Vec<Capture>,
    steps: usize,
    depth: u32,
    budget: &'a Budget,
}

impl Run<'_> {
    /// Where the match ends if the parts from `part` on match the text from `at` on.
    fn matches(&mut self, part: usize, at: usize) -> Result<Option<usize>, Error> {
        self.depth += 1;
        if self.depth > DEPTH {
            return Err(Error::runtime("pattern too complex"));
        }
        let end = self.try_parts(part, at);
        self.depth -= 1;
        end
    }

    fn try_parts(&mut self, mut part: usize, mut at: usize) -> Result<Option<usize>, Error> {
        let parts = self.parts;
        while let Some(next) = parts.get(part) {
            self.count(1)?;
            match next {
                Part::Byte(set, Times::Once) => {
                    if !self.is_of(at, set) {
                        return Ok(None);
                    }
                    at += 1;
                }
                Part::Byte(set, Times::AtMostOnce) => {
                    if self.is_of(at, set)
                        && let Some(end) = self.matches(part + 1, at + 1)?
                    {
                        return Ok(Some(end));
                    }
                }
                Part::Byte(set, Times::Most { least }) => {
                    let mut most = at;
                    while self.is_of(most, set) {
                        self.count(1)?;
                        most += 1;
                    }
                    for after in (at + least..=most).rev() {
                        if let Some(end) = self.matches(part + 1, after)? {
                            return Ok(Some(end));
                        }
                    }
                    return Ok(None);
                }
                Part::Byte(set, Times::Fewest) => loop {
                    if let Some(end) = self.matches(part + 1, at)? {
                        return Ok(Some(end));
                    }
                    if !self.is_of(at, set) {
                        return Ok(None);
                    }
                    at += 1;
                },
                Part::Open | Part::Place => {
                    let is_open = *next == Part::Open;
                    let capture = if is_open { Capture::Open(at) } else { Capture::Place(at) };
                    self.captures.push(capture);
                    let end = self.matches(part + 1, at)?;
                    if end.is_none() {
                        self.captures.pop();
                    }
                    return Ok(end);
                }
                Part::Close => {
                    let is_open = |capture: &Capture| matches!(capture, Capture::Open(_));
                    let Some(number) = self.captures.iter().rposition(is_open) else {
                        return Err(Error::runtime("invalid pattern capture"));
                    };
                    let open = self.captures[number].clone();
                    if let Capture::Open(start) = open {
                        self.captures[number] = Capture::Text(start..at);
                    }
                    let end = self.matches(part + 1, at)?;
                    if end.is_none() {
                        self.captures[number] = open;
                    }
                    return Ok(end);
                }
                Part::Same(number) => {
                    let place = match self.captures.get(*number) {
                        Some(Capture::Text(place)) => place.clone(),
                        Some(Capture::Place(_)) => return Ok(None),
                        _ => return Err(Error::runtime("invalid capture index")),
                    };
                    self.count(place.len())?;
                    if !self.text[at..].starts_with(&self.text[place.clone()]) {
                        return Ok(None);
                    }
                    at += place.len();
                }
                Part::Balanced(open, close) => match self.balanced(at, *open, *close)? {
                    Some(end) => at = end,
                    None => return Ok(None),
                },
                Part::Frontier(set) => {
                    let byte = |at: Option<usize>| {
                        at.and_then(|at| self.text.get(at)).copied().unwrap_or_default()
                    };
                    if set.has(byte(at.checked_sub(1))) || !set.has(byte(Some(at))) {
                        return Ok(None);
                    }
                }
                Part::End => return Ok((at == self.text.len()).then_some(at)),
            }
            part += 1;
        }
        Ok(Some(at))
    }

    fn is_of(&self, at: usize, set: &Set) -> bool {
        self.text.get(at).is_some_and(|&byte| set.has(byte))
    }

    /// Where a text ends that begins with `open` and ends with the `close` that belongs to it.
    fn balanced(&mut self, at: usize, open: u8, close: u8) -> Result<Option<usize>, Error> {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for end in at + 1..self.text.len() {
            self.count(1)?;
            let byte = self.text[end];
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(end + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    fn count(&mut self, steps: usize) -> Result<(), Error> {
        self.steps += steps;
        if self.steps < CHECK_INTERVAL {
            return Ok(());
        }
        self.steps = 0;
        self.budget.check_time()
    }
}
