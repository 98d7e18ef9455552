"""Reads files with passwords, tokens and certificates as the command line does.

A file is UTF-8, or UTF-16 with a byte-order mark, and its lines end with LF, CRLF or CR.
"""

import codecs
import re

MAX_FILE_BYTES = 16 << 20


def first_line(path: str) -> str:
    """The first line that is not blank. Spaces are kept, since a password may begin or end with one."""
    try:
        lines = _lines(read(path), "strict")
    except UnicodeDecodeError:
        raise ValueError(f"{path} is not UTF-8 text: save it as UTF-8") from None
    if line := next(filter(str.strip, lines), None):
        return line
    raise ValueError(f"{path} is empty")


def pem(path: str) -> bytes:
    """PEM as OpenSSL expects it. Comments between the sections may be in any encoding."""
    return "\n".join(line.strip() for line in _lines(read(path), "replace")).encode("ascii", "replace")


def read(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            content = file.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise ValueError(f"{path} can't be read: {error.strerror}") from error
    if len(content) > MAX_FILE_BYTES:
        raise ValueError(f"{path} has more than {MAX_FILE_BYTES >> 20} MiB: check the path")
    return content


def _lines(content: bytes, errors: str) -> list[str]:
    encoding = "utf-16" if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8"
    # A mark can begin any line: `cat a.pem b.pem` keeps that of the second file.
    return [line.lstrip("\ufeff") for line in re.split("\r\n|\r|\n", content.decode(encoding, errors))]
