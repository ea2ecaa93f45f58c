//! Mutual authentication of nodes. An Ed25519 key pair is derived from each cluster secret. Nodes
//! use TLS 1.3 with raw public keys (RFC 7250), and accept only the keys of their own secrets.
//! There are no certificates to manage.
//!
//! A cluster without a secret uses no TLS. Its calls carry a proof of the public development secret.

use std::path::Path;
use std::sync::Arc;

use hkdf::Hkdf;
use hmac::{Hmac, KeyInit, Mac};
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::text::hex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme, version,
};
use sha2::Sha256;

use super::provider;
use super::report::Credential;
use super::secret::Secret;
use super::watched::Watched;

const KEY_LABEL: &[u8] = b"quorate peer key 1";
const HASH_LABEL: &[u8] = b"quorate key hash 1";
const PROOF_LABEL: &[u8] = b"quorate peer 1";

/// The PKCS #8 prefix of an Ed25519 key (RFC 8410).
const PKCS8_ED25519: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The keys that are derived from the cluster's secrets.
pub struct ClusterKeys {
    /// The first secret is used to authenticate and sign. All of them are accepted.
    secrets: Vec<Secret>,
    /// `None` with TLS.
    proof: Option<Arc<str>>,
    /// `None` without a secret.
    tls: Option<PeerTls>,
    /// `None` without a secret.
    for_key_hashes: Option<[u64; 2]>,
}

/// Both sides of a connection between nodes, and the public keys that they accept.
struct PeerTls {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    known: Arc<KnownKeys>,
}

/// The public key with which the other side of a connection has authenticated.
#[derive(Debug, Clone)]
pub struct PeerKey(pub(super) CertificateDer<'static>);

/// This node's credentials, and its checks of other nodes. Clones share the keys.
#[derive(Clone)]
pub struct PeerIdentity {
    keys: Arc<Watched<ClusterKeys>>,
    caller: Option<NodeId>,
    process_id: Option<u64>,
}

/// A process number as it appears in a header.
pub fn format_process_id(process_id: u64) -> String {
    format!("{process_id:016x}")
}

impl ClusterKeys {
    /// The keys of nodes that share these secrets.
    pub fn new(secrets: Vec<Secret>) -> Result<Self, Error> {
        Ok(Self {
            tls: Some(tls(&secrets)?),
            for_key_hashes: secrets.first().map(hash_secret).transpose()?,
            secrets,
            proof: None,
        })
    }

    /// The keys of nodes without TLS.
    pub fn plain(secrets: Vec<Secret>) -> Self {
        Self {
            proof: secrets.first().map(|secret| proof(secret.expose()).into()),
            secrets,
            tls: None,
            for_key_hashes: None,
        }
    }

    /// The secret of the hashes that stand for keys in logs; `None` for the public development secret.
    pub fn for_key_hashes(&self) -> Option<[u64; 2]> {
        self.for_key_hashes
    }

    /// The secrets. The first one is in use.
    pub fn secrets(&self) -> &[Secret] {
        &self.secrets
    }
}

impl Credential for ClusterKeys {
    const AFTER_FAILURE: &str =
        "no secret is added, and those that the file lacks are dropped unless it lacks all";

    /// Nothing is added, since any long word of a wrong file would pass for a secret. Without any
    /// secret the node would lose its cluster.
    fn after_failure(&self, file: &Path) -> Option<Self> {
        let lines = super::secret::readable_lines(file);
        let is_listed = |secret: &&Secret| lines.iter().any(|it| it.as_bytes() == secret.expose());
        let kept: Vec<Secret> = self.secrets.iter().filter(is_listed).cloned().collect();
        (!kept.is_empty()).then(|| Self::new(kept).ok())?
    }

    fn warnings(&self) -> Vec<String> {
        super::secret::warnings(&self.secrets)
    }
}

impl PeerIdentity {
    /// The identity of nodes with these keys.
    pub fn new(keys: Arc<Watched<ClusterKeys>>) -> Self {
        Self {
            keys,
            caller: None,
            process_id: None,
        }
    }

    /// Adds the calling node and process. They identify the caller and do not authenticate it.
    #[must_use]
    pub fn shown_by(self, caller: NodeId, process_id: u64) -> Self {
        let (caller, process_id) = (Some(caller), Some(process_id));
        Self {
            caller,
            process_id,
            ..self
        }
    }

    /// The current keys.
    pub fn keys(&self) -> Arc<ClusterKeys> {
        self.keys.now()
    }

    /// The calling node.
    pub fn caller(&self) -> Option<&NodeId> {
        self.caller.as_ref()
    }

    /// The number of the calling process.
    pub fn process_id(&self) -> Option<u64> {
        self.process_id
    }

    /// The proof for a call without TLS; `None` with TLS.
    pub fn proof(&self) -> Option<Arc<str>> {
        self.keys().proof.clone()
    }

    /// Checks the proof of a call without TLS.
    pub fn accepts(&self, shown: &str) -> bool {
        self.keys().proof.as_deref() == Some(shown)
    }

    /// Whether the secret behind the key of an open connection is still accepted.
    pub fn accepts_key(&self, PeerKey(key): &PeerKey) -> bool {
        let keys = self.keys.now();
        let tls = keys.tls.as_ref();
        tls.is_some_and(|tls| tls.known.check(key).is_ok())
    }

    /// The TLS configuration of the peer listener; `None` without TLS.
    pub fn server(&self) -> Option<Arc<ServerConfig>> {
        Some(self.keys().tls.as_ref()?.server.clone())
    }

    /// The TLS configuration for calls to other nodes; `None` without TLS.
    pub fn client(&self) -> Option<Arc<ClientConfig>> {
        Some(self.keys().tls.as_ref()?.client.clone())
    }
}

impl std::fmt::Debug for PeerIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PeerIdentity")
    }
}

impl std::fmt::Debug for ClusterKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClusterKeys")
    }
}

#[expect(clippy::expect_used, reason = "HMAC takes any key")]
fn proof(secret: &[u8]) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC takes any key");
    mac.update(PROOF_LABEL);
    hex(&mac.finalize().into_bytes())
}

fn tls(secrets: &[Secret]) -> Result<PeerTls, Error> {
    let pairs = secrets.iter().map(|secret| key_pair(secret.expose()));
    let pairs: Vec<_> = pairs.collect::<Result<_, _>>()?;
    let own = pairs
        .first()
        .cloned()
        .ok_or(Error::NoCertificatesPresented)?;
    let provider = Arc::new(provider());
    let known = Arc::new(KnownKeys {
        keys: pairs.iter().flat_map(|pair| pair.cert.clone()).collect(),
        provider: provider.clone(),
    });
    let mut server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&version::TLS13])?
        .with_client_cert_verifier(known.clone())
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(
            own.clone(),
        )));
    // A resumed session would skip authentication.
    server.send_tls13_tickets = 0;
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(known.clone())
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(own)));
    client.resumption = Resumption::disabled();
    client.enable_sni = false;
    Ok(PeerTls {
        server: Arc::new(server),
        client: Arc::new(client),
        known,
    })
}

fn derived<const N: usize>(secret: &[u8], label: &[u8]) -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    let expanded = Hkdf::<Sha256>::new(None, secret).expand(label, &mut bytes);
    expanded.map_err(|too_long| Error::General(too_long.to_string()))?;
    Ok(bytes)
}

fn hash_secret(secret: &Secret) -> Result<[u64; 2], Error> {
    let half = |part: u8| derived(secret.expose(), &[HASH_LABEL, &[part]].concat());
    Ok([half(0)?, half(1)?].map(u64::from_be_bytes))
}

fn key_pair(secret: &[u8]) -> Result<Arc<CertifiedKey>, Error> {
    let seed: [u8; 32] = derived(secret, KEY_LABEL)?;
    let pkcs8 = [&PKCS8_ED25519[..], &seed].concat();
    let key = ring::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(pkcs8))?;
    let public = key.public_key().ok_or(Error::NoCertificatesPresented)?;
    let public = CertificateDer::from(public.to_vec());
    Ok(Arc::new(CertifiedKey::new(vec![public], key)))
}

/// Accepts the keys derived from this node's secrets.
#[derive(Debug)]
struct KnownKeys {
    keys: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
}

impl KnownKeys {
    fn check(&self, shown: &CertificateDer<'_>) -> Result<(), Error> {
        let is_known = self.keys.iter().any(|key| key == shown);
        let unknown = CertificateError::ApplicationVerificationFailure;
        is_known.then_some(()).ok_or_else(|| unknown.into())
    }

    fn check_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        let key = SubjectPublicKeyInfoDer::from(key.as_ref());
        verify_tls13_signature_with_raw_key(message, &key, signature, algorithms)
    }
}

impl ServerCertVerifier for KnownKeys {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(shown).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _key: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("nodes speak TLS 1.3".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for KnownKeys {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(shown).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _key: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("nodes speak TLS 1.3".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    const OLD: &str = "the old secret of the cluster";
    const NEW: &str = "the new secret of the cluster";

    fn identity(secrets: &[&str]) -> PeerIdentity {
        let secrets = secrets.iter().map(|s| Secret::from(s.as_bytes()));
        let keys = ClusterKeys::new(secrets.collect()).unwrap();
        PeerIdentity::new(Watched::fixed(keys))
    }

    /// Whether a caller gets a word across to a node.
    async fn reaches(caller: &PeerIdentity, node: &PeerIdentity) -> bool {
        let (near, far) = duplex(1 << 16);
        let server = TlsAcceptor::from(node.server().unwrap());
        let taken = tokio::spawn(async move {
            let mut stream = server.accept(far).await?;
            let word = stream.read_u8().await?;
            stream.write_u8(word).await?;
            stream.flush().await
        });
        let name = ServerName::try_from("node").unwrap();
        let answer = async {
            let connector = TlsConnector::from(caller.client().unwrap());
            let mut stream = connector.connect(name, near).await?;
            stream.write_u8(7).await?;
            stream.flush().await?;
            stream.read_u8().await
        };
        let answer = answer.await;
        assert_eq!(answer.is_ok(), taken.await.unwrap().is_ok());
        answer.is_ok_and(|word| word == 7)
    }

    #[tokio::test]
    async fn nodes_meet_through_all_steps_of_a_change_of_secret_and_no_others_do() {
        let steps = [vec![OLD], vec![OLD, NEW], vec![NEW, OLD], vec![NEW]];
        let nodes: Vec<_> = steps.iter().map(|secrets| identity(secrets)).collect();
        for (i, one) in nodes.iter().enumerate() {
            for (j, other) in nodes.iter().enumerate() {
                let is_one_step = i.abs_diff(j) <= 1;
                assert!(reaches(one, other).await || !is_one_step, "{i} to {j}");
            }
        }
        assert!(!reaches(&nodes[0], &nodes[3]).await);
        assert!(!reaches(&identity(&["a secret of somebody else"]), &nodes[1]).await);
    }

    #[test]
    fn a_node_with_a_secret_neither_shows_nor_accepts_a_proof() {
        let node = identity(&[NEW]);
        assert!(node.proof().is_none());
        assert!(!node.accepts(&proof(NEW.as_bytes())) && !node.accepts(""));
    }

    /// Released nodes show the same.
    #[test]
    fn the_proof_of_a_secret_is_frozen() {
        let secret = Secret::from(b"a secret of a cluster".as_slice());
        let plain = PeerIdentity::new(Watched::fixed(ClusterKeys::plain(vec![secret])));
        let frozen = "78ece862b8f31c3910b4a6831213aaacae5d947aa63d4aa027883cdb3985b12f";
        assert_eq!(plain.proof().as_deref(), Some(frozen));
        assert!(plain.accepts(frozen) && !plain.accepts(""));
        assert!(plain.client().is_none() && plain.server().is_none());
    }
}
