//! Certificates for nodes and balancers, signed by a test authority.

use std::fs::write;
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

/// A name that every certificate has in addition to the address.
pub const NAME: &str = "quorate.test";

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub pem: String,
}

impl Authority {
    pub fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let name = "the authority of a test";
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(params, key);
        Self { issuer, pem }
    }

    /// Writes a certificate for this machine, its key, and the authority's certificate. The
    /// certificate expires at the start of the year `until`.
    pub fn certify(&self, dir: &Path, until: i32) {
        let names = ["127.0.0.1", NAME].map(str::to_owned);
        let mut params = CertificateParams::new(names).unwrap();
        // With the same name as its issuer, the certificate would look self-signed.
        params.distinguished_name.push(DnType::CommonName, NAME);
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        write(dir.join("key.pem"), key.serialize_pem()).unwrap();
        write(dir.join("cert.pem"), certificate.pem()).unwrap();
        write(dir.join("ca.pem"), &self.pem).unwrap();
    }
}
