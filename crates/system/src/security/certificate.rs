//! Certificates of the listeners, and the authorities that a client trusts.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;

use super::provider;
use super::report::Credential;
use super::validity::Validity;
use crate::clock::stamp;

/// The certificate of a listener.
#[derive(Debug)]
pub struct ServerCertificate {
    pub(super) config: Arc<ServerConfig>,
    /// `None` if the certificate has a form that only the TLS library understands.
    validity: Option<Validity>,
}

impl ServerCertificate {
    /// Refuses a certificate that has expired or is not valid yet.
    pub fn check_time(&self, flag: &str, file: &Path) -> Result<(), String> {
        let checked = self.validity.map_or(Ok(()), |valid| valid.check(stamp()));
        checked.map_err(|why| format!("{flag} {}: {why}", file.display()))
    }
}

impl Credential for ServerCertificate {
    fn validity(&self) -> Option<Validity> {
        self.validity
    }
}

/// Reads a certificate chain and its private key.
pub fn read(flags: [&str; 2], [chain, key]: [&Path; 2]) -> Result<ServerCertificate, String> {
    let [of_chain, of_key] = flags;
    let refused = |why: &dyn Display| format!("{of_key} {}: {why}", key.display());
    let certificates = certificates(of_chain, chain)?;
    let own = certificates.first();
    let own = own.and_then(|own| Certificate::from_der(own).ok());
    let private = private_key(of_key, key)?;
    let builder = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .map_err(|why| refused(&why))?;
    let mut config = builder
        .with_no_client_auth()
        .with_single_cert(certificates, private)
        .map_err(|why| {
            if matches!(why, Error::InconsistentKeys(_)) {
                return refused(&format!("the key does not match {}", chain.display()));
            }
            refused(&why)
        })?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(ServerCertificate {
        config: Arc::new(config),
        validity: own.as_ref().map(Validity::of),
    })
}

/// A client configuration that trusts the certificates in this file, or else those of the system.
pub fn trusting(flag: &str, authorities: Option<&Path>) -> Result<Arc<ClientConfig>, String> {
    let listed = match authorities {
        Some(file) => certificates(flag, file)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(listed.iter().cloned());
    client(Trusted::Authorities { listed, roots })
}

/// Adds a certificate chain and its private key to a client configuration.
pub fn presenting(
    config: &ClientConfig,
    [of_chain, of_key]: [&str; 2],
    [chain, key]: [&Path; 2],
) -> Result<Arc<ClientConfig>, String> {
    let refused = |why: &dyn Display| format!("{of_key} {}: {why}", key.display());
    let certificates = certificates(of_chain, chain)?;
    let private = private_key(of_key, key)?;
    let signer = provider().key_provider.load_private_key(private);
    let own = CertifiedKey::new(certificates, signer.map_err(|why| refused(&why))?);
    // The library cannot parse the version 1 certificates of `openssl x509 -req`, which servers accept.
    if let Err(Error::InconsistentKeys(_)) = own.keys_match() {
        return Err(refused(&format!(
            "the key does not match {}",
            chain.display()
        )));
    }
    let mut config = config.clone();
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(own));
    Ok(Arc::new(config))
}

/// A client configuration that trusts only the certificate in this file, under any host name.
pub fn pinned(flag: &str, file: &Path) -> Result<Arc<ClientConfig>, String> {
    let known = certificates(flag, file)?.into_iter().next();
    let known = known.ok_or_else(|| format!("{flag} {}: no certificate found", file.display()))?;
    client(Trusted::Only(known))
}

fn client(trusted: Trusted) -> Result<Arc<ClientConfig>, String> {
    let algorithms = provider().signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .map_err(|why| why.to_string())?;
    let verifier = Arc::new(ServerVerifier {
        trusted,
        algorithms,
    });
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    Ok(Arc::new(builder.with_no_client_auth()))
}

/// The certificates that a client accepts.
#[derive(Debug)]
enum Trusted {
    Only(CertificateDer<'static>),
    /// The listed certificates, and those that they have signed.
    Authorities {
        listed: Vec<CertificateDer<'static>>,
        roots: RootCertStore,
    },
}

#[derive(Debug)]
struct ServerVerifier {
    trusted: Trusted,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Checks the time and the name of a certificate that is itself trusted. `openssl req -x509` marks
/// its certificates as authorities, and the check of a chain refuses those for a server.
fn check_listed(shown: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
    let certificate = Certificate::from_der(shown).or(Err(CertificateError::BadEncoding))?;
    let in_time = Validity::of(&certificate).check(stamp());
    in_time.map_err(Error::General)?;
    // As in curl, the common name counts only if there are no alternative names.
    let fields = certificate.tbs_certificate();
    if let Ok(None) = fields.get_extension::<SubjectAltName>()
        && let Ok(Some(common)) = fields.subject().common_name()
        && common.value().eq_ignore_ascii_case(&name.to_str())
    {
        return Ok(());
    }
    verify_server_name(&ParsedCertificate::try_from(shown)?, name)
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.trusted {
            Trusted::Only(known) if known == shown => {}
            Trusted::Only(_) => return Err(CertificateError::ApplicationVerificationFailure.into()),
            Trusted::Authorities { listed, .. } if listed.iter().any(|known| known == shown) => {
                check_listed(shown, name)?;
            }
            Trusted::Authorities { roots, .. } => {
                let (own, all) = (ParsedCertificate::try_from(shown)?, self.algorithms.all);
                verify_server_cert_signed_by_trust_anchor(&own, roots, intermediates, now, all)?;
                verify_server_name(&own, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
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

fn private_key(flag: &str, file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let refused = |why: &dyn Display| format!("{flag} {}: {why}", file.display());
    let pem = std::fs::read(file).map_err(|why| refused(&why))?;
    PrivateKeyDer::from_pem_slice(&pem)
        .map_err(|_none| refused(&"no private key found: the file must be unencrypted PEM"))
}

fn certificates(flag: &str, file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let refused = |why: &dyn Display| format!("{flag} {}: {why}", file.display());
    let pem = std::fs::read(file).map_err(|why| refused(&why))?;
    let certificates = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.map_err(|why| refused(&why))?;
    if certificates.is_empty() {
        return Err(refused(&"no certificate found: the file must be PEM"));
    }
    Ok(certificates)
}
