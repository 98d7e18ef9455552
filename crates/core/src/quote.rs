//! Quotes the arguments of suggested commands. Any user can choose a name such as `a;reboot`, and an
//! administrator pastes the command into a shell.

/// Formats `argument` as one shell word, without quotes if it needs none.
pub fn shell_word(argument: impl AsRef<[u8]>) -> String {
    let bytes = argument.as_ref();
    // A backtick would seem to end the command in the message.
    let is_printable = |c: char| c != '`' && (c.is_ascii_graphic() || c.escape_debug().len() == 1);
    let text = str::from_utf8(bytes).ok().filter(|text| text.chars().all(is_printable));
    match text.and_then(|text| shlex::try_quote(text).ok()) {
        Some(word) => word.into_owned(),
        None => format!("$'{}'", bytes.escape_ascii()).replace('`', r"\x60"),
    }
}

/// Like [`shell_word`], for a path or a command-line argument.
pub fn shell_path(path: impl AsRef<std::ffi::OsStr>) -> String {
    shell_word(path.as_ref().as_encoded_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_special_characters_are_quoted() {
        for (argument, word) in [
            (&b"read:carts/eu-1.x"[..], "read:carts/eu-1.x"),
            (b"", "''"),
            (b"R&D", "'R&D'"),
            (b"carts #2", "'carts #2'"),
            (b"$(id);*", "'$(id);*'"),
            (b"it's", "\"it's\""),
            (b"`id`", r"$'\x60id\x60'"),
            (b"'\n\x1b\xff", r"$'\'\n\x1b\xff'"),
        ] {
            assert_eq!(shell_word(argument), word);
        }
    }
}
