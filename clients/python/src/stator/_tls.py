"""The trusted CAs and the client's certificate, which are read again when they are renewed."""

import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import astuple, dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from . import _credential_file
from ._settings import Options, tls_files


def context(options: Options, scheme: str) -> ssl.SSLContext:
    if scheme != "https":
        # Never used; loading the system's CAs is slow.
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    cacert, cert = tls_files(options)
    key = cert and (options.get("cert_key") or os.environ.get("STATOR_CERT_KEY") or cert)
    # The program may change its directory later.
    files = _Files(*(os.path.abspath(path) if path else "" for path in (cacert, cert, key)))
    renewing = _RenewingContext(ssl.PROTOCOL_TLS_CLIENT)
    renewing.load(files, files.contents())
    return renewing


@dataclass(frozen=True)
class _Files:
    """A path is empty if it wasn't given."""

    cacert: str
    cert: str
    key: str

    def contents(self) -> list[bytes] | None:
        """None if one of them is missing, or is a pipe, which can be read only once."""
        paths = [path for path in astuple(self) if path]
        return [*map(_credential_file.read, paths)] if all(map(os.path.isfile, paths)) else None

    def load(self) -> ssl.SSLContext:
        # Empty data would select the system's CAs.
        cadata = _credential_file.pem(self.cacert).decode() + "\n" if self.cacert else None
        try:
            loaded = ssl.create_default_context(cadata=cadata)
        except ssl.SSLError as error:
            raise ValueError(f"{self.cacert} must hold the CA's certificate as PEM") from error
        if self.cert:
            try:
                with _plain_pem(self.cert) as cert_file, _plain_pem(self.key) as key_file:
                    loaded.load_cert_chain(cert_file, key_file, password="")
            except ssl.SSLError as error:
                message = f"{self.cert} and {self.key} must hold a certificate and its unencrypted key as PEM"
                raise ValueError(message) from error
        loaded.set_alpn_protocols(["http/1.1"])
        return loaded


class _RenewingContext(ssl.SSLContext):
    """Hands each new connection to a context with the current files. httpx takes only one context for all."""

    def load(self, files: _Files, contents: list[bytes] | None) -> None:
        self._files = files
        # One assignment, since other threads may be connecting.
        self._loaded = contents, files.load()

    def _current(self) -> ssl.SSLContext:
        # During a renewal, the files may be missing or may not match. The next connection tries again.
        with suppress(ValueError, OSError):
            if (contents := self._files.contents()) and contents != self._loaded[0]:
                self.load(self._files, contents)
        return self._loaded[1]

    def wrap_socket(self, *args: Any, **options: Any) -> ssl.SSLSocket:
        return self._current().wrap_socket(*args, **options)

    def wrap_bio(self, *args: Any, **options: Any) -> ssl.SSLObject:
        return self._current().wrap_bio(*args, **options)


@contextmanager
def _plain_pem(path: str) -> Iterator[str]:
    """The path, or that of a private copy if the file needs decoding: `ssl` loads keys only from files."""
    pem = _credential_file.pem(path)
    if pem == _credential_file.read(path):
        yield path
        return
    with TemporaryDirectory() as directory:
        copy = Path(directory, "copy.pem")
        copy.write_bytes(pem)
        yield str(copy)
