//! Lua pattern matching with a time limit. Lua's own matcher can't be interrupted, and some patterns keep it
//! busy for hours.

mod set;

use std::ops::Range;
use std::rc::Rc;

use memchr::memmem;
use mlua::{Error, Function, Lua, LuaString, MultiValue, Value};

use self::set::ByteSet;
use crate::budget::ScriptBudget;
use crate::error::with_location;

/// The number of steps between two deadline checks.
const CHECK_INTERVAL: usize = 10_000;
/// Limits the pattern size, since parsing can't be interrupted. Plain searches are exempt.
const MAX_PATTERN_BYTES: usize = 256 * 1024;
/// The matcher's recursion limit.
const MAX_DEPTH: u32 = 1000;
const MAX_CAPTURES: usize = 32;

/// Creates the Lua function `search(text, pattern, init, is_plain)`. It returns the start and end of the
/// first match followed by its captures, or nil.
pub(crate) fn search(lua: &Lua, budget: Rc<ScriptBudget>) -> Result<Function, Error> {
    type Arguments = (LuaString, LuaString, i64, bool);
    let search = move |lua: &Lua, (text, pattern, init, is_plain): Arguments| {
        budget.check_time()?;
        let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
        let length = i64::try_from(text.len()).unwrap_or(i64::MAX);
        let from = if init < 0 { init + length } else { init - 1 }.max(0);
        let Some(from) = usize::try_from(from).ok().filter(|&from| from <= text.len()) else {
            return Ok(MultiValue::from_vec(vec![Value::Nil]));
        };
        let first_match = if is_plain {
            let start = memmem::find(&text[from..], &pattern).map(|start| start + from);
            start.map(|start| (start..start + pattern.len(), Vec::new()))
        } else {
            if pattern.len() > MAX_PATTERN_BYTES {
                return Err(Error::runtime(format!(
                    "the pattern has more than {MAX_PATTERN_BYTES} bytes: shorten it, or use a plain find"
                )));
            }
            let mut reservation = budget.reservation(lua);
            let parts = reservation.alloc_vec(pattern.len())?;
            let pattern = Pattern::parse(&pattern, parts).map_err(Error::runtime)?;
            pattern.find(&text, from, &budget)?
        };
        let Some((range, captures)) = first_match else {
            return Ok(MultiValue::from_vec(vec![Value::Nil]));
        };
        let to_lua = |position: usize| Value::Integer(i64::try_from(position).unwrap_or(i64::MAX));
        let mut results = vec![to_lua(range.start + 1), to_lua(range.end)];
        for capture in captures {
            results.push(match capture {
                Capture::Text(range) => Value::String(lua.create_string(&text[range])?),
                Capture::Position(position) => to_lua(position + 1),
                Capture::Open(_) => return Err(Error::runtime("unfinished capture")),
            });
        }
        Ok(MultiValue::from_vec(results))
    };
    lua.create_function(move |lua, arguments| {
        search(lua, arguments).map_err(|error| with_location(lua, error))
    })
}

#[derive(Clone, Debug, PartialEq)]
struct Pattern {
    /// Whether the pattern starts with `^`, and so matches only at the start position.
    is_anchored: bool,
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq)]
enum Part {
    Byte(ByteSet, Quantifier),
    Open,
    Close,
    /// `()`: a position capture.
    Position,
    /// `%1`: a back-reference to a capture.
    BackReference(usize),
    /// `%b()`: a balanced pair.
    Balanced(u8, u8),
    /// `%f[set]`: a transition from a byte outside the set to one inside it.
    Frontier(ByteSet),
    /// `$`: the end of the text.
    End,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Quantifier {
    Once,
    /// `?`
    AtMostOnce,
    /// `*` and `+`
    Greedy {
        min: usize,
    },
    /// `-`
    Lazy,
}

/// The range of a match, and its captures.
type Match = (Range<usize>, Vec<Capture>);

#[derive(Clone, Debug, PartialEq)]
enum Capture {
    Open(usize),
    Text(Range<usize>),
    Position(usize),
}

impl Pattern {
    /// Parses `pattern` into `parts`, which must be empty and have capacity for one part per pattern byte.
    fn parse(pattern: &[u8], mut parts: Vec<Part>) -> Result<Self, &'static str> {
        let is_anchored = pattern.first() == Some(&b'^');
        let mut rest = &pattern[usize::from(is_anchored)..];
        while let Some((&first, tail)) = rest.split_first() {
            rest = tail;
            parts.push(match first {
                b'(' if rest.first() == Some(&b')') => {
                    rest = &rest[1..];
                    Part::Position
                }
                b'(' => Part::Open,
                b')' => Part::Close,
                b'$' if rest.is_empty() => Part::End,
                b'%' if matches!(rest, [b'1'..=b'9', ..]) => {
                    let number = usize::from(rest[0] - b'1');
                    rest = &rest[1..];
                    Part::BackReference(number)
                }
                b'%' if rest.first() == Some(&b'b') => {
                    let [_, open, close, tail @ ..] = rest else {
                        return Err("malformed pattern (missing arguments to '%b')");
                    };
                    rest = tail;
                    Part::Balanced(*open, *close)
                }
                b'%' if rest.first() == Some(&b'f') => {
                    let [_, b'[', tail @ ..] = rest else {
                        return Err("missing '[' after '%f' in pattern");
                    };
                    rest = tail;
                    Part::Frontier(ByteSet::parse(&mut rest)?)
                }
                first => {
                    let set = match first {
                        b'[' => ByteSet::parse(&mut rest)?,
                        b'%' => {
                            let class = rest.split_off_first();
                            ByteSet::class(*class.ok_or("malformed pattern (ends with '%')")?)
                        }
                        b'.' => ByteSet::ALL,
                        byte => ByteSet::single(byte),
                    };
                    let quantifier = match rest.first() {
                        Some(b'?') => Quantifier::AtMostOnce,
                        Some(b'*') => Quantifier::Greedy { min: 0 },
                        Some(b'+') => Quantifier::Greedy { min: 1 },
                        Some(b'-') => Quantifier::Lazy,
                        _ => Quantifier::Once,
                    };
                    rest = &rest[usize::from(quantifier != Quantifier::Once)..];
                    Part::Byte(set, quantifier)
                }
            });
        }
        let captures = parts.iter().filter(|part| matches!(part, Part::Open | Part::Position));
        if captures.count() > MAX_CAPTURES {
            return Err("too many captures");
        }
        Ok(Self { is_anchored, parts })
    }

    /// Finds the first match at or after `from`.
    fn find(
        &self,
        text: &[u8],
        from: usize,
        budget: &ScriptBudget,
    ) -> Result<Option<Match>, Error> {
        let last = if self.is_anchored { from } else { text.len() };
        let mut matcher =
            Matcher { text, parts: &self.parts, captures: Vec::new(), steps: 0, depth: 0, budget };
        for start in from..=last {
            if let Some(end) = matcher.match_from(0, start)? {
                return Ok(Some((start..end, matcher.captures)));
            }
        }
        Ok(None)
    }
}

/// The state of a search in progress.
struct Matcher<'a> {
    text: &'a [u8],
    parts: &'a [Part],
    captures: Vec<Capture>,
    steps: usize,
    depth: u32,
    budget: &'a ScriptBudget,
}

impl Matcher<'_> {
    /// Matches the pattern from `part` against the text from `position`, and returns the end of the match.
    fn match_from(&mut self, part: usize, position: usize) -> Result<Option<usize>, Error> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(Error::runtime("pattern too complex"));
        }
        let end = self.try_parts(part, position);
        self.depth -= 1;
        end
    }

    fn try_parts(&mut self, mut part: usize, mut position: usize) -> Result<Option<usize>, Error> {
        let parts = self.parts;
        while let Some(next) = parts.get(part) {
            self.count_steps(1)?;
            match next {
                Part::Byte(set, Quantifier::Once) => {
                    if !self.is_in_set(position, set) {
                        return Ok(None);
                    }
                    position += 1;
                }
                Part::Byte(set, Quantifier::AtMostOnce) => {
                    if self.is_in_set(position, set)
                        && let Some(end) = self.match_from(part + 1, position + 1)?
                    {
                        return Ok(Some(end));
                    }
                }
                Part::Byte(set, Quantifier::Greedy { min }) => {
                    let mut max_end = position;
                    while self.is_in_set(max_end, set) {
                        self.count_steps(1)?;
                        max_end += 1;
                    }
                    for next_position in (position + min..=max_end).rev() {
                        if let Some(end) = self.match_from(part + 1, next_position)? {
                            return Ok(Some(end));
                        }
                    }
                    return Ok(None);
                }
                Part::Byte(set, Quantifier::Lazy) => loop {
                    if let Some(end) = self.match_from(part + 1, position)? {
                        return Ok(Some(end));
                    }
                    if !self.is_in_set(position, set) {
                        return Ok(None);
                    }
                    position += 1;
                },
                Part::Open | Part::Position => {
                    let is_open = *next == Part::Open;
                    let capture =
                        if is_open { Capture::Open(position) } else { Capture::Position(position) };
                    self.captures.push(capture);
                    let end = self.match_from(part + 1, position)?;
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
                        self.captures[number] = Capture::Text(start..position);
                    }
                    let end = self.match_from(part + 1, position)?;
                    if end.is_none() {
                        self.captures[number] = open;
                    }
                    return Ok(end);
                }
                Part::BackReference(number) => {
                    let range = match self.captures.get(*number) {
                        Some(Capture::Text(range)) => range.clone(),
                        Some(Capture::Position(_)) => return Ok(None),
                        _ => return Err(Error::runtime("invalid capture index")),
                    };
                    self.count_steps(range.len())?;
                    if !self.text[position..].starts_with(&self.text[range.clone()]) {
                        return Ok(None);
                    }
                    position += range.len();
                }
                Part::Balanced(open, close) => {
                    match self.match_balanced(position, *open, *close)? {
                        Some(end) => position = end,
                        None => return Ok(None),
                    }
                }
                Part::Frontier(set) => {
                    let byte = |position: Option<usize>| {
                        position
                            .and_then(|position| self.text.get(position))
                            .copied()
                            .unwrap_or_default()
                    };
                    if set.contains(byte(position.checked_sub(1)))
                        || !set.contains(byte(Some(position)))
                    {
                        return Ok(None);
                    }
                }
                Part::End => return Ok((position == self.text.len()).then_some(position)),
            }
            part += 1;
        }
        Ok(Some(position))
    }

    fn is_in_set(&self, position: usize, set: &ByteSet) -> bool {
        self.text.get(position).is_some_and(|&byte| set.contains(byte))
    }

    /// Matches text from `open` to its balancing `close`, and returns its end.
    fn match_balanced(
        &mut self,
        position: usize,
        open: u8,
        close: u8,
    ) -> Result<Option<usize>, Error> {
        if self.text.get(position) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for end in position + 1..self.text.len() {
            self.count_steps(1)?;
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

    fn count_steps(&mut self, steps: usize) -> Result<(), Error> {
        self.steps += steps;
        if self.steps < CHECK_INTERVAL {
            return Ok(());
        }
        self.steps = 0;
        self.budget.check_time()
    }
}
