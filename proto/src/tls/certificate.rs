//! Reads the identity, role and validity of a cluster certificate.

use common::access::{Role, canonical_serial};
use common::base::id::Millis;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use x509_parser::parse_x509_certificate;

/// A subject's organizational unit names its role after this prefix, as in `sterna-worker`.
pub(crate) const ROLE_PREFIX: &str = "sterna-";
/// The longest time before its expiry at which a certificate causes warnings.
const EXPIRY_WARNING_MS: u64 = 30 * 86_400_000;

/// The facts about a certificate on which access depends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The subject's common name.
    pub name: String,
    /// `None` unless the subject names exactly one role.
    pub role: Option<Role>,
    pub serial: String,
    pub not_before: Millis,
    pub not_after: Millis,
}

impl CertificateInfo {
    pub fn from_der(der: &[u8]) -> Result<CertificateInfo, String> {
        let (_, certificate) =
            parse_x509_certificate(der).map_err(|error| format!("invalid certificate: {error}"))?;
        let (subject, validity) = (certificate.subject(), certificate.validity());
        let units = subject.iter_organizational_unit();
        let roles: Vec<Role> = units
            .filter_map(|unit| unit.as_str().ok()?.strip_prefix(ROLE_PREFIX)?.parse().ok())
            .collect();
        let name = subject
            .iter_common_name()
            .find_map(|name| name.as_str().ok());
        let millis =
            |seconds: i64| Millis(u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000));
        Ok(CertificateInfo {
            name: name.unwrap_or("unnamed").to_owned(),
            role: roles.first().copied().filter(|_| roles.len() == 1),
            serial: canonical_serial(&hex::encode(certificate.raw_serial()))
                .ok_or("invalid serial number")?,
            not_before: millis(validity.not_before.timestamp()),
            not_after: millis(validity.not_after.timestamp()),
        })
    }

    /// Reads the first certificate of a PEM file.
    pub fn from_pem(pem: &[u8]) -> Result<CertificateInfo, String> {
        let der = CertificateDer::from_pem_slice(pem)
            .map_err(|error| format!("no PEM certificate: {error}"))?;
        CertificateInfo::from_der(&der)
    }

    /// Returns a warning during the last quarter of the certificate's life, but not more than 30 days ahead.
    pub(crate) fn expiry_warning(&self, now: Millis) -> Option<String> {
        let (name, left_ms) = (&self.name, self.not_after.since(now));
        let is_due = left_ms <= EXPIRY_WARNING_MS.min(self.not_after.since(self.not_before) / 4);
        is_due.then(|| match left_ms / 3_600_000 {
            _ if left_ms == 0 => format!("certificate {name} has expired; replace it"),
            0 => format!("certificate {name} expires within an hour; replace it"),
            hours @ 1..48 => format!("certificate {name} expires in {hours} h; replace it"),
            hours => format!(
                "certificate {name} expires in {} days; replace it",
                hours / 24
            ),
        })
    }
}
