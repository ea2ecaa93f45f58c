//! Certificates of the listeners, and the authorities that a client trusts.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};
use x509_cert::Certificate;
use x509_cert::der::Decode;

use super::provider;
use crate::clock::stamp;

/// Reads a certificate chain and its private key.
///
/// # Errors
/// A message that names the problem, the flag and the file.
pub fn read(flags: [&str; 2], [chain, key]: [&Path; 2]) -> Result<ServerConfig, String> {
    let [of_chain, of_key] = flags;
    let refused = |why: &dyn Display| format!("{of_key} {}: {why}", key.display());
    let certificates = certificates(of_chain, chain)?;
    let pem = std::fs::read(key).map_err(|why| refused(&why))?;
    let private = PrivateKeyDer::from_pem_slice(&pem).map_err(|_none| {
        refused(&"there is no private key in it: it must be PEM, not encrypted")
    })?;
    let builder = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .map_err(|why| refused(&why))?;
    let mut config = builder
        .with_no_client_auth()
        .with_single_cert(certificates, private)
        .map_err(|why| {
            if matches!(why, Error::InconsistentKeys(_)) {
                return refused(&format!("it is not the key of {}", chain.display()));
            }
            refused(&why)
        })?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// A client configuration that trusts the authorities in this file, or else those of the system.
///
/// # Errors
/// What is wrong with the file.
pub fn trusting(flag: &str, authorities: Option<&Path>) -> Result<Arc<ClientConfig>, String> {
    let mut roots = RootCertStore::empty();
    let certificates = match authorities {
        Some(file) => certificates(flag, file)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    roots.add_parsable_certificates(certificates);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .map_err(|why| why.to_string())?;
    Ok(Arc::new(
        builder.with_root_certificates(roots).with_no_client_auth(),
    ))
}

/// A client configuration that trusts only the certificate in this file, under any host name.
///
/// # Errors
/// What is wrong with the file.
pub fn pinned(flag: &str, file: &Path) -> Result<Arc<ClientConfig>, String> {
    let known = certificates(flag, file)?.into_iter().next();
    let known =
        known.ok_or_else(|| format!("{flag} {}: there is no certificate", file.display()))?;
    let algorithms = provider().signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .map_err(|why| why.to_string())?;
    let verifier = Arc::new(Pinned { known, algorithms });
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    Ok(Arc::new(builder.with_no_client_auth()))
}

#[derive(Debug)]
struct Pinned {
    known: CertificateDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if *shown == self.known {
            return Ok(ServerCertVerified::assertion());
        }
        Err(CertificateError::ApplicationVerificationFailure.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn certificates(flag: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let refused = |why: &dyn Display| format!("{flag} {}: {why}", file.display());
    let pem = std::fs::read(file).map_err(|why| refused(&why))?;
    let certificates = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.map_err(|why| refused(&why))?;
    if certificates.is_empty() {
        return Err(refused(&"there is no certificate in it: it must be PEM"));
    }
    Ok(certificates)
}

/// Refuses a certificate that has expired or is not valid yet.
///
/// # Errors
/// A message that names the problem, the flag and the file.
pub fn check_time(flag: &str, file: &Path) -> Result<(), String> {
    let refused = |why: &dyn Display| format!("{flag} {}: {why}", file.display());
    let certificates = certificates(flag, file)?;
    let own = certificates.first().map(|own| Certificate::from_der(own));
    let Some(own) = own.transpose().map_err(|why| refused(&why))? else {
        return Ok(());
    };
    let validity = own.tbs_certificate().validity();
    let now = Duration::from_millis(stamp().0);
    if now > validity.not_after.to_unix_duration() {
        let end = validity.not_after;
        return Err(refused(&format!("the certificate has expired on {end}")));
    }
    if now < validity.not_before.to_unix_duration() {
        let start = validity.not_before;
        return Err(refused(&format!(
            "the certificate is not valid before {start}"
        )));
    }
    Ok(())
}
