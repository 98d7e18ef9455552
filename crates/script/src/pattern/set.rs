//! Sets of bytes in patterns: `%d`, `[a-z_]`, `.`

/// One bit for each byte.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Set([u64; 4]);

impl Set {
    pub(super) const ALL: Self = Self([u64::MAX; 4]);
    const NONE: Self = Self([0; 4]);

    pub(super) fn of(byte: u8) -> Self {
        let mut set = Self::NONE;
        set.0[usize::from(byte / 64)] = 1 << (byte % 64);
        set
    }

    fn filled(has: impl Fn(u8) -> bool) -> Self {
        let mut set = Self::NONE;
        for byte in (0..=u8::MAX).filter(|&byte| has(byte)) {
            set.0[usize::from(byte / 64)] |= 1 << (byte % 64);
        }
        set
    }

    pub(super) fn has(&self, byte: u8) -> bool {
        self.0[usize::from(byte / 64)] & (1 << (byte % 64)) != 0
    }

    fn add(&mut self, other: Self) {
        for (bits, more) in self.0.iter_mut().zip(other.0) {
            *bits |= more;
        }
    }

    /// `%a` and the like. A capital letter stands for all other bytes, and what is no letter for itself.
    pub(super) fn class(letter: u8) -> Self {
        let class = match letter.to_ascii_lowercase() {
            b'a' => Self::filled(|byte| byte.is_ascii_alphabetic()),
            b'c' => Self::filled(|byte| byte.is_ascii_control()),
            b'd' => Self::filled(|byte| byte.is_ascii_digit()),
            b'l' => Self::filled(|byte| byte.is_ascii_lowercase()),
            b'p' => Self::filled(|byte| byte.is_ascii_punctuation()),
            // A vertical tab is a space, too.
            b's' => Self::filled(|byte| byte.is_ascii_whitespace() || byte == 11),
            b'u' => Self::filled(|byte| byte.is_ascii_uppercase()),
            b'w' => Self::filled(|byte| byte.is_ascii_alphanumeric()),
            b'x' => Self::filled(|byte| byte.is_ascii_hexdigit()),
            b'z' => Self::of(0),
            _ => return Self::of(letter),
        };
        if letter.is_ascii_uppercase() { Self(class.0.map(|bits| !bits)) } else { class }
    }

    /// The rest of a set after its `[`, which is taken from the pattern.
    pub(super) fn parse(rest: &mut &[u8]) -> Result<Self, &'static str> {
        let unclosed = "malformed pattern (missing ']')";
        let is_negated = rest.first() == Some(&b'^');
        *rest = &rest[usize::from(is_negated)..];
        let mut set = Self::NONE;
        let mut is_first = true;
        loop {
            let first = *rest.split_off_first().ok_or(unclosed)?;
            match (first, *rest) {
                // Right after the beginning, it stands for itself.
                (b']', _) if !is_first => break,
                (b'%', _) => set.add(Self::class(*rest.split_off_first().ok_or(unclosed)?)),
                (first, [b'-', last, after @ ..]) if *last != b']' => {
                    set.add(Self::filled(|byte| (first..=*last).contains(&byte)));
                    *rest = after;
                }
                (first, _) => set.add(Self::of(first)),
            }
            is_first = false;
        }
        Ok(if is_negated { Self(set.0.map(|bits| !bits)) } else { set })
    }
}
