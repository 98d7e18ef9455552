//! `stator cert`: creates a node certificate, and a CA to sign it.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use stator_client::{Tls, credential_file};
use tokio_rustls::rustls::pki_types::ServerName;

use crate::cli::CertArgs;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output::line;

const CA_FILE: &str = "ca.pem";
/// Apple's clients reject certificates that are valid for more than 825 days.
const VALIDITY: Duration = Duration::from_hours(24 * 820);

pub(super) fn run(args: &CertArgs) -> CommandResult {
    let dir = &args.dir;
    args.hosts.iter().try_for_each(|host| validate_host(host))?;
    fs::create_dir_all(dir)
        .map_err(|error| Failure::new(format!("can't create {}: {error}", dir.display())))?;
    let [path, key_path] = output_paths(args);
    if path == dir.join(CA_FILE) {
        return Err(Failure::usage(format!("{} is reserved for the CA", path.display()))
            .with_advice("name another host first, such as the node's whole name or its address"));
    }
    if let Some(existing) = [&path, &key_path].into_iter().find(|path| path.exists())
        && !args.renew
    {
        return Err(Failure::new(format!("{} exists", existing.display())).with_advice(
            "replace it with --renew, which running nodes notice, or choose another folder with --dir",
        ));
    }
    let mut params = CertificateParams::new(args.hosts.clone()).map_err(|error| {
        Failure::usage(format!("{} can't be in a certificate: {error}", args.hosts.join(", ")))
    })?;
    params.distinguished_name.push(DnType::CommonName, &args.hosts[0]);
    // Nodes also present this certificate as clients when connecting to each other.
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    params.not_after = (SystemTime::now() + VALIDITY).into();
    let ca = load_or_create_ca(dir)?;
    let key = KeyPair::generate().map_err(Failure::new)?;
    let certificate = params.signed_by(&key, &ca).map_err(Failure::new)?;
    // Nodes poll these files, and ignore the new certificate until the matching key is written too.
    write_atomically(&path, 0o644, &certificate.pem())?;
    write_atomically(&key_path, 0o600, &key.serialize_pem())?;
    print_usage(args)?;
    Ok(Exit::Success)
}

/// The paths of the certificate and its key, named after the first host.
fn output_paths(args: &CertArgs) -> [PathBuf; 2] {
    let name = args.hosts[0].replace('*', "_");
    [args.dir.join(format!("{name}.pem")), args.dir.join(format!("{name}-key.pem"))]
}

/// Rejects a host that is not a valid DNS name, wildcard or IP address.
fn validate_host(host: &str) -> Result<(), Failure> {
    if ServerName::try_from(host.strip_prefix("*.").unwrap_or(host)).is_ok() {
        return Ok(());
    }
    Err(Failure::usage(format!("{host:?} is neither a host's name nor an address"))
        .with_advice("write it without scheme and port, such as n1.example or 10.0.0.1"))
}

fn print_usage(args: &CertArgs) -> Result<(), Failure> {
    let ([cert, key], ca) = (output_paths(args), args.dir.join(CA_FILE));
    let [cert, key, ca] = [cert.display(), key.display(), ca.display()];
    let host = &args.hosts[0];
    let url_host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
    line(&format!(
        "{cert} is a certificate for {}. Use it like this:\n\n    \
         stator serve --tls-cert {cert} --tls-key {key} --tls-ca {ca}\n    \
         stator status --endpoint https://{url_host}:7411 --cacert {ca}\n    \
         curl --cacert {ca} https://{url_host}:7411/readyz\n    \
         redis-cli --tls --cacert {ca} -h {host} -p 7412 ping",
        args.hosts.join(", "),
    ))
}

/// Loads the CA from `dir`, creating it if necessary.
fn load_or_create_ca(dir: &Path) -> Result<Issuer<'static, KeyPair>, Failure> {
    let (path, key_path) = (dir.join(CA_FILE), dir.join("ca-key.pem"));
    if !path.exists() && !key_path.exists() {
        return create_ca(&path, &key_path);
    }
    let read = |path: &Path| {
        credential_file::read_pem(path).map_err(|error| {
            Failure::new(format!("can't read the CA file {}: {error}", path.display()))
                .with_advice("restore the file, or choose another folder with --dir")
        })
    };
    let (pem, key) = (read(&path)?, read(&key_path)?);
    let unusable = |error: String| {
        Failure::new(format!("{} can't sign certificates: {error}", path.display()))
            .with_advice("choose another folder with --dir")
    };
    Tls::of_authorities(pem.as_bytes())
        .and_then(|tls| tls.with_certificate(format!("{pem}\n{key}").as_bytes()))
        .map_err(|error| unusable(error.to_string()))?;
    let key = KeyPair::from_pem(&key).map_err(|error| unusable(error.to_string()))?;
    Issuer::from_ca_cert_pem(&pem, key).map_err(|error| unusable(error.to_string()))
}

fn create_ca(path: &Path, key_path: &Path) -> Result<Issuer<'static, KeyPair>, Failure> {
    let key = KeyPair::generate().map_err(Failure::new)?;
    // Clients identify CAs by name, so include a fingerprint to make the name unique.
    let fingerprint = blake3::hash(key.public_key_raw()).to_hex();
    let mut params = CertificateParams::default();
    params
        .distinguished_name
        .push(DnType::CommonName, format!("Stator development authority {}", &fingerprint[..8]));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    write_atomically(key_path, 0o600, &key.serialize_pem())?;
    write_atomically(path, 0o644, &params.self_signed(&key).map_err(Failure::new)?.pem())?;
    Ok(Issuer::new(params, key))
}

/// Replaces a file atomically, so that readers never see a partial write.
fn write_atomically(path: &Path, mode: u32, text: &str) -> Result<(), Failure> {
    let temp_path = path.with_extension("pem.new");
    let write = || -> io::Result<()> {
        // Remove any temporary file left by an interrupted run, since it may have different permissions.
        let _ = fs::remove_file(&temp_path);
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(mode).open(&temp_path)?;
        file.write_all(text.as_bytes())?;
        fs::rename(&temp_path, path)
    };
    write().map_err(|error| Failure::new(format!("can't write {}: {error}", path.display())))
}
