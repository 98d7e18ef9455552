//! Sets of bytes in patterns: `%d`, `[a-z_]`, `.`

/// One bit for each byte.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct ByteSet([u64; 4]);

impl ByteSet {
    pub(super) const ALL: Self = Self([u64::MAX; 4]);
    const NONE: Self = Self([0; 4]);

    pub(super) fn single(byte: u8) -> Self {
        let mut set = Self::NONE;
        set.0[usize::from(byte / 64)] = 1 << (byte % 64);
        set
    }

    fn from_fn(predicate: impl Fn(u8) -> bool) -> Self {
        let mut set = Self::NONE;
        for byte in (0..=u8::MAX).filter(|&byte| predicate(byte)) {
            set.0[usize::from(byte / 64)] |= 1 << (byte % 64);
        }
        set
    }

    pub(super) fn contains(&self, byte: u8) -> bool {
        self.0[usize::from(byte / 64)] & (1 << (byte % 64)) != 0
    }

    fn add(&mut self, other: Self) {
        for (bits, other_bits) in self.0.iter_mut().zip(other.0) {
            *bits |= other_bits;
        }
    }

    /// A character class such as `%a`. An upper-case letter gives the complement, and any other character
    /// matches itself.
    pub(super) fn class(letter: u8) -> Self {
        let class = match letter.to_ascii_lowercase() {
            b'a' => Self::from_fn(|byte| byte.is_ascii_alphabetic()),
            b'c' => Self::from_fn(|byte| byte.is_ascii_control()),
            b'd' => Self::from_fn(|byte| byte.is_ascii_digit()),
            b'l' => Self::from_fn(|byte| byte.is_ascii_lowercase()),
            b'p' => Self::from_fn(|byte| byte.is_ascii_punctuation()),
            // Unlike Rust, Lua counts the vertical tab as whitespace.
            b's' => Self::from_fn(|byte| byte.is_ascii_whitespace() || byte == 11),
            b'u' => Self::from_fn(|byte| byte.is_ascii_uppercase()),
            b'w' => Self::from_fn(|byte| byte.is_ascii_alphanumeric()),
            b'x' => Self::from_fn(|byte| byte.is_ascii_hexdigit()),
            b'z' => Self::single(0),
            _ => return Self::single(letter),
        };
        if letter.is_ascii_uppercase() { Self(class.0.map(|bits| !bits)) } else { class }
    }

    /// Parses a set after its opening `[`, and advances `rest` past it.
    pub(super) fn parse(rest: &mut &[u8]) -> Result<Self, &'static str> {
        let unclosed = "malformed pattern (missing ']')";
        let is_negated = rest.first() == Some(&b'^');
        *rest = &rest[usize::from(is_negated)..];
        let mut set = Self::NONE;
        let mut is_first = true;
        loop {
            let first = *rest.split_off_first().ok_or(unclosed)?;
            match (first, *rest) {
                // A `]` in the first position is a literal.
                (b']', _) if !is_first => break,
                (b'%', _) => set.add(Self::class(*rest.split_off_first().ok_or(unclosed)?)),
                (first, [b'-', last, after @ ..]) if *last != b']' => {
                    set.add(Self::from_fn(|byte| (first..=*last).contains(&byte)));
                    *rest = after;
                }
                (first, _) => set.add(Self::single(first)),
            }
            is_first = false;
        }
        Ok(if is_negated { Self(set.0.map(|bits| !bits)) } else { set })
    }
}
