//! Issues cluster certificates and token secrets.

use std::time::{Duration, SystemTime};

use common::access::Role;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, Error, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use time::OffsetDateTime;
use tokio_rustls::rustls::crypto::ring;

use super::certificate::ROLE_PREFIX;

/// A certificate is valid from this long before it was issued, because clocks differ.
const CLOCK_SKEW: Duration = Duration::from_secs(300);

/// A certificate and its private key, in PEM format.
pub struct PemPair {
    pub certificate: String,
    pub key: String,
}

/// The subject and lifetime of a certificate to be issued.
pub struct CertificateRequest<'a> {
    pub role: Role,
    pub name: &'a str,
    /// The DNS names and IP addresses that HTTPS clients may verify.
    pub hosts: &'a [String],
    pub not_after: SystemTime,
}

fn parameters(
    name: &str,
    hosts: &[String],
    not_after: SystemTime,
) -> Result<CertificateParams, Error> {
    let mut parameters = CertificateParams::new(hosts)?;
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.not_before = OffsetDateTime::from(SystemTime::now().min(not_after) - CLOCK_SKEW);
    parameters.not_after = OffsetDateTime::from(not_after);
    Ok(parameters)
}

/// Creates a self-signed certificate authority.
pub fn create_authority(not_after: SystemTime) -> Result<PemPair, Error> {
    let key = KeyPair::generate()?;
    // A unique name keeps two authorities apart while a cluster trusts both.
    let name = format!("Sterna CA {}", &random_hex()[..8]);
    let mut parameters = parameters(&name, &[], not_after)?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(PemPair {
        certificate: parameters.self_signed(&key)?.pem(),
        key: key.serialize_pem(),
    })
}

/// Issues a certificate with a new key.
pub fn issue(authority: &PemPair, request: &CertificateRequest<'_>) -> Result<PemPair, Error> {
    let issuer =
        Issuer::from_ca_cert_pem(&authority.certificate, KeyPair::from_pem(&authority.key)?)?;
    let key = KeyPair::generate()?;
    let mut parameters = parameters(request.name, request.hosts, request.not_after)?;
    parameters.distinguished_name.push(
        DnType::OrganizationalUnitName,
        format!("{ROLE_PREFIX}{}", request.role),
    );
    parameters.is_ca = IsCa::ExplicitNoCa;
    parameters.use_authority_key_identifier_extension = true;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if !Role::USERS.contains(&request.role) {
        parameters
            .extended_key_usages
            .push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    Ok(PemPair {
        certificate: parameters.signed_by(&key, &issuer)?.pem(),
        key: key.serialize_pem(),
    })
}

/// Generates the secret of an access token. The prefix lets secret scanners recognize it.
pub fn new_token_secret() -> String {
    format!("sterna_{}", random_hex())
}

fn random_hex() -> String {
    let mut bytes = [0; 32];
    let filled = ring::default_provider().secure_random.fill(&mut bytes);
    filled.expect("the operating system provides random numbers");
    hex::encode(bytes)
}
