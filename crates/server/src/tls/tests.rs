use std::fs;

use rcgen::{CertificateParams, KeyPair};
use stator_node::FreezeDetector;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use super::*;
use crate::input::Input;

const TIMEOUT: Duration = Duration::from_mins(1);

/// Writes a self-signed certificate and returns it.
fn write(files: &TlsFiles) -> CertificateDer<'static> {
    write_valid(files, 2000, 4000)
}

/// Writes a self-signed certificate that is valid in the given years.
fn write_valid(files: &TlsFiles, first_year: i32, last_year: i32) -> CertificateDer<'static> {
    let key = KeyPair::generate().expect("randomness");
    let mut params = CertificateParams::new(["localhost".to_owned()]).expect("a host");
    params.not_before = rcgen::date_time_ymd(first_year, 1, 1);
    params.not_after = rcgen::date_time_ymd(last_year, 12, 31);
    let certificate = params.self_signed(&key).expect("a certificate");
    fs::write(&files.certificate, certificate.pem()).expect("writable");
    fs::write(&files.key, key.serialize_pem()).expect("writable");
    certificate.der().clone()
}

fn files(dir: &tempfile::TempDir) -> TlsFiles {
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| dir.path().join(name));
    TlsFiles { certificate, key, client_ca: None, ca: None }
}

/// Connects a client that trusts this certificate, and returns both ends.
async fn connect(
    tls: &Tls,
    trusted: CertificateDer<'static>,
) -> Result<(impl AsyncReadExt + AsyncWriteExt + Unpin, Socket), io::Error> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let stream = TcpStream::connect(listener.local_addr()?).await?;
    let (accepted, _) = listener.accept().await?;
    let accepted = TrackedSocket::new(accepted, Input::since_start(&FreezeDetector::default()));
    let mut roots = RootCertStore::empty();
    roots.add(trusted).expect("a certificate");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("usual versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = "localhost".try_into().expect("a name");
    let client = TlsConnector::from(Arc::new(config)).connect(name, stream);
    let (client, socket) = tokio::join!(client, tls.accept(accepted, AppProtocol::Redis, TIMEOUT));
    Ok((client?, socket.expect("the handshake has ended")))
}

#[tokio::test]
async fn read_flushes_data_buffered_by_try_write() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let trusted = write(&files(&dir));
    let tls = Tls::Required(Identity::read(files(&dir)).expect("usable"));
    let (mut client, mut socket) = connect(&tls, trusted).await.expect("the handshake succeeds");
    // Too large for one write, so some of it stays in the TLS buffer.
    let value = vec![7; 300_000];
    let write = async {
        let mut rest = &value[..];
        while !rest.is_empty() {
            match socket.try_write(rest) {
                Ok(written) => rest = &rest[written..],
                Err(error) => {
                    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
        }
        // Reading flushes the rest.
        socket.read_u8().await
    };
    let read = async {
        let mut received = vec![0; value.len()];
        client.read_exact(&mut received).await.expect("all of it");
        assert_eq!(received, value);
        client.write_all(b"!").await.expect("open");
    };
    let (ack, ()) = tokio::join!(write, read);
    assert_eq!(ack.expect("an answer"), b'!');
}

#[tokio::test]
async fn reload_accepts_renewed_and_rejects_broken_certificate() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let first = write(&files(&dir));
    let identity = Identity::read(files(&dir)).expect("usable");
    let tls = Tls::Required(Arc::clone(&identity));
    assert!(!identity.refresh().expect("usable"), "nothing has changed");

    fs::write(&files(&dir).certificate, "half of it").expect("writable");
    let error = identity.refresh().expect_err("unusable").to_string();
    assert!(error.contains("no certificate in PEM format"), "{error}");
    connect(&tls, first.clone()).await.expect("the first one is still in use");

    write_valid(&files(&dir), 2000, 2020);
    let error = identity.refresh().expect_err("an expired certificate").to_string();
    assert!(error.contains("has expired"), "{error}");
    connect(&tls, first.clone()).await.expect("the first one is still in use");

    let second = write(&files(&dir));
    assert!(identity.refresh().expect("usable"), "it is another one");
    connect(&tls, second).await.expect("the second one is in use");
    assert!(connect(&tls, first).await.is_err(), "the first one no longer is");
}

#[test]
fn renewed_certificate_is_used_once_valid() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    write(&files(&dir));
    let identity = Identity::read(files(&dir)).expect("usable");
    let expires = || identity.configs.load().expiry.at;
    let first = expires();
    write_valid(&files(&dir), 3000, 3001);
    let valid_from = rcgen::date_time_ymd(3000, 1, 1).unix_timestamp().unsigned_abs() * 1000;

    let error = identity.refresh_at(WallTime::from_millis(valid_from - 1)).expect_err("too early");
    assert!(error.to_string().contains("not valid yet"), "{error}");
    assert_eq!(expires(), first);
    assert!(identity.refresh_at(WallTime::from_millis(valid_from)).expect("valid by now"));
    assert_ne!(expires(), first);
}

#[tokio::test]
async fn reads_pem_with_bom_crlf_and_utf16() {
    for is_utf16 in [false, true] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let files = files(&dir);
        let trusted = write(&files);
        for path in [&files.certificate, &files.key] {
            let text = fs::read_to_string(path).expect("readable").replace('\n', "\r\n");
            let text = format!("\u{feff}{text}");
            let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            fs::write(path, if is_utf16 { utf16 } else { text.into_bytes() }).expect("writable");
        }
        let ca = Some(files.certificate.clone());
        Identity::read(TlsFiles { client_ca: ca.clone(), ca, ..files.clone() }).expect("CA files");
        let tls = Tls::Required(Identity::read(files).expect("usable"));
        connect(&tls, trusted).await.expect("the handshake succeeds");
    }
}

#[tokio::test]
async fn close_notify_is_no_input() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let trusted = write(&files(&dir));
    let tls = Tls::Required(Identity::read(files(&dir)).expect("usable"));
    let (mut client, mut socket) = connect(&tls, trusted).await.expect("the handshake succeeds");
    client.write_all(b"ab").await.expect("open");
    assert_eq!(socket.read_u8().await.ok(), Some(b'a'));
    client.shutdown().await.expect("open");
    assert!(socket.has_input());
    assert_eq!(socket.read_u8().await.ok(), Some(b'b'));
    let ended = async {
        while socket.has_input() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, ended).await.is_ok());
}
