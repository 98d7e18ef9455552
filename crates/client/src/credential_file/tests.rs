use super::*;

fn utf16(text: &str, encode_unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(encode_unit).collect()
}

#[test]
fn encodings_and_line_endings_are_normalized() {
    for newline in ["\n", "\r\n", "\r"] {
        let plain = format!("grün{newline}blue{newline}");
        let with_bom = format!("\u{feff}{plain}");
        let files = [
            utf16(&with_bom, u16::to_le_bytes),
            utf16(&with_bom, u16::to_be_bytes),
            with_bom.into_bytes(),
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
fn concatenated_files_have_all_boms_stripped() {
    assert_eq!(decode("\u{feff}new\r\n\u{feff}old\r\n".as_bytes()).expect("text"), "new\nold\n");
}

#[test]
fn pem_allows_indentation_and_non_utf8_comments() {
    let pem = decode_pem(b"name: M\xfcller\r\n  -----BEGIN X----- \r\n  AAAA\r\n  -----END X-----");
    assert_eq!(pem, "name: M\u{fffd}ller\n-----BEGIN X-----\nAAAA\n-----END X-----\n");
}

#[test]
fn first_line_skips_blanks_and_keeps_spaces() {
    assert_eq!(first_line("\n  \n open sesame \nnote\n").expect("a line"), " open sesame ");
    assert_eq!(first_line(" \n\n").expect_err("no line").to_string(), "it is empty");
}

#[test]
fn endless_source_is_refused() {
    let error = read_from(io::repeat(b'a')).expect_err("too large");
    assert_eq!(error.kind(), ErrorKind::FileTooLarge);
}
