use super::*;

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

#[test]
fn encodings_and_line_ends_do_not_change_the_text() {
    for end in ["\n", "\r\n", "\r"] {
        let plain = format!("grün{end}blue{end}");
        let marked = format!("\u{feff}{plain}");
        let files = [
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            marked.into_bytes(),
            plain.into_bytes(),
        ];
        for file in files {
            assert_eq!(read_from(&file[..]).expect("text"), "grün\nblue\n", "{file:?}");
            assert_eq!(decode_pem(&file), "grün\nblue\n", "{file:?}");
        }
    }
}

#[test]
fn other_encodings_are_refused() {
    for file in [&b"gr\xfcn"[..], b"\xff\xfeg", b"\xff\xfe\x00\xd8"] {
        let error = decode(file).expect_err("not text");
        assert!(error.to_string().contains("save it as UTF-8"), "{error}");
    }
}

#[test]
fn concatenated_files_lose_all_their_marks() {
    assert_eq!(decode("\u{feff}new\r\n\u{feff}old\r\n".as_bytes()).expect("text"), "new\nold\n");
}

#[test]
fn pem_may_be_indented_and_have_comments_in_any_encoding() {
    let pem = decode_pem(b"name: M\xfcller\r\n  -----BEGIN X----- \r\n  AAAA\r\n  -----END X-----");
    assert_eq!(pem, "name: M\u{fffd}ller\n-----BEGIN X-----\nAAAA\n-----END X-----\n");
}

#[test]
fn a_password_keeps_its_spaces_and_follows_blank_lines() {
    assert_eq!(first_line("\n  \n open sesame \nnote\n").expect("a line"), " open sesame ");
    assert_eq!(first_line(" \n\n").expect_err("no line").to_string(), "it is empty");
}

#[test]
fn an_endless_source_is_refused() {
    let error = read_from(io::repeat(b'a')).expect_err("too large");
    assert_eq!(error.kind(), ErrorKind::FileTooLarge);
}
