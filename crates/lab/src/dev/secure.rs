//! Secrets, tokens and a certificate for a local cluster, made once and kept beside its data.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use quorate_system::security::certificate::trusting;
use quorate_system::security::tokens::{Caller, Grant};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};

use crate::Error;
use crate::client::{Credentials, random_token};

/// The host names in the certificate.
const NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The directory of these files.
pub(super) struct Secure {
    dir: PathBuf,
}

impl Secure {
    /// Makes the files that are not there yet.
    pub(super) fn prepare(dir: &Path) -> Result<Self, Error> {
        let secure = Self {
            dir: dir.join("secure"),
        };
        fs::create_dir_all(&secure.dir).map_err(Error::file(&secure.dir))?;
        // This file is written last, so all others exist if it does.
        if !secure.file("key.pem").exists() {
            secure.make()?;
        }
        Ok(secure)
    }

    fn make(&self) -> Result<(), Error> {
        let (secret, client, operator) = (random_token()?, random_token()?, random_token()?);
        let grants = vec![Grant::Read, Grant::Write];
        let caller = Caller::new("dev", client.as_bytes(), grants, vec![Vec::new()]);
        let caller = caller.map_err(Error::Secure)?;
        let refused = |why: rcgen::Error| Error::Secure(why.to_string());
        let (authority, certificate, key) = certificate().map_err(refused)?;
        let files = [
            ("secret", secret),
            ("client-token", client),
            ("client-tokens", caller.to_string()),
            ("operator-token", operator),
            ("ca.pem", authority),
            ("cert.pem", certificate),
            ("key.pem", key),
        ];
        for (name, text) in files {
            let (path, mut options) = (self.file(name), fs::OpenOptions::new());
            let file = options
                .create(true)
                .truncate(true)
                .write(true)
                .mode(0o600)
                .open(&path);
            let written = file.and_then(|mut file| writeln!(file, "{}", text.trim_end()));
            written.map_err(Error::file(&path))?;
        }
        Ok(())
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// The flags for every node.
    pub(super) fn flags(&self) -> Vec<String> {
        let flags = [
            ("--cluster-secret-file", "secret"),
            ("--client-tokens-file", "client-tokens"),
            ("--admin-token-file", "operator-token"),
            ("--tls-cert", "cert.pem"),
            ("--tls-key", "key.pem"),
            ("--admin-tls-cert", "cert.pem"),
            ("--admin-tls-key", "key.pem"),
        ];
        let words = |(flag, name): (&str, _)| [flag.into(), self.file(name).display().to_string()];
        flags.into_iter().flat_map(words).collect()
    }

    /// The operator's token, and trust in the nodes' certificate.
    pub(super) fn credentials(&self) -> Result<Credentials, Error> {
        let tls = trusting("--ca-file", Some(&self.file("ca.pem"))).map_err(Error::Secure)?;
        let path = self.file("operator-token");
        let token = fs::read_to_string(&path).map_err(Error::file(&path))?;
        Ok(Credentials {
            authorization: format!("authorization: Bearer {}\r\n", token.trim()),
            tls: Some(tls),
        })
    }
}

/// An authority, and a certificate of it for this machine with its key, as PEM.
fn certificate() -> Result<(String, String, String), rcgen::Error> {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    // Some clients insist on this, and on the authority's identifier below.
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let name = &mut authority.distinguished_name;
    name.push(DnType::CommonName, "Quorate on this machine");
    let signing = KeyPair::generate()?;
    let shown = authority.self_signed(&signing)?.pem();
    let key = KeyPair::generate()?;
    let mut node = CertificateParams::new(NAMES.map(str::to_owned))?;
    node.use_authority_key_identifier_extension = true;
    let signed = node.signed_by(&key, &Issuer::new(authority, signing))?;
    Ok((shown, signed.pem(), key.serialize_pem()))
}
