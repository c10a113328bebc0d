//! Verifies server certificates. rustls decides, except for three forms that browsers reject but that the databases'
//! manuals produce and their clients accept: X.509 version 1, a CA certificate used by the server itself (the default
//! of `openssl req -x509`), and a host name given only as the common name.
//!
//! These forms are rejected if the chain has name constraints, which only rustls evaluates. The handshake signature
//! is verified in every mode.

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime,
};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use super::TlsVerification;
use super::x509::Certificate;

const MAX_INTERMEDIATES: u32 = 6;

/// The server certificate verifier of one connection.
#[derive(Debug)]
pub(super) struct CertificateVerifier {
    pub verify: TlsVerification,
    pub store: RootCertStore,
    /// The certificates in `store` that were read from files.
    pub authorities: Vec<CertificateDer<'static>>,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl CertificateVerifier {
    /// Verifies that `leaf` is itself trusted, or is signed through `intermediates` by a trusted authority.
    fn verify_legacy_chain(
        &self,
        leaf: &Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let (authorities, intermediates) = (parse_all(&self.authorities), parse_all(intermediates));
        check_usable(leaf, now)?;
        if authorities
            .iter()
            .any(|trusted| trusted.signed_data == leaf.signed_data)
        {
            return Ok(());
        }
        let mut current = leaf;
        for depth in 0..=MAX_INTERMEDIATES {
            // Version 1 has no CA flag, so such a certificate may sign others only if it is explicitly trusted.
            let trusted = authorities.iter().filter(|ca| ca.is_ca || ca.is_version_1);
            let presented = intermediates.iter().filter(|ca| ca.is_ca);
            let (issuer, is_trusted) = trusted
                .map(|ca| (ca, true))
                .chain(presented.map(|ca| (ca, false)))
                .filter(|(ca, _)| self.has_issued(ca, current, depth))
                // A CA file may hold an expired certificate next to its renewal.
                .min_by_key(|(ca, _)| check_usable(ca, now).is_err())
                .ok_or(CertificateError::UnknownIssuer)?;
            check_usable(issuer, now)?;
            if is_trusted {
                return Ok(());
            }
            current = issuer;
        }
        Err(CertificateError::UnknownIssuer)
    }

    /// Returns whether `ca` signed `child` and was allowed to. `depth` counts the intermediates
    /// between `ca` and the server's certificate.
    fn has_issued(&self, ca: &Certificate<'_>, child: &Certificate<'_>, depth: u32) -> bool {
        ca.subject == child.issuer
            && !ca.forbids_certificate_signing
            && ca.max_path_length.is_none_or(|max| depth <= max)
            && self.algorithms.all.iter().any(|algorithm| {
                algorithm.signature_alg_id().as_ref() == child.signature_algorithm
                    && has_signed(ca, *algorithm, child.signed_data, child.signature)
            })
    }
}

impl ServerCertVerifier for CertificateVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.verify == TlsVerification::Nothing {
            return Ok(ServerCertVerified::assertion());
        }
        let leaf = Certificate::parse(end_entity);
        let parse = || ParsedCertificate::try_from(end_entity);
        match &leaf {
            Some(leaf) if leaf.is_version_1 || leaf.is_ca => {
                self.verify_legacy_chain(leaf, intermediates, now)?
            }
            _ => verify_server_cert_signed_by_trust_anchor(
                &parse()?,
                &self.store,
                intermediates,
                now,
                self.algorithms.all,
            )?,
        }
        let is_accepted = self.verify == TlsVerification::Chain
            || parse().is_ok_and(|parsed| verify_server_name(&parsed, server_name).is_ok())
            || leaf.is_some_and(|leaf| {
                has_legacy_name(&leaf, server_name)
                    && self.verify_legacy_chain(&leaf, intermediates, now).is_ok()
            });
        if is_accepted {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::NotValidForName.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(leaf) = Certificate::parse(der).filter(|leaf| leaf.is_version_1) else {
            return crypto::verify_tls12_signature(message, der, signed, &self.algorithms);
        };
        let schemes = self.algorithms.mapping.iter();
        schemes
            .filter(|(scheme, _)| *scheme == signed.scheme)
            .flat_map(|(_, algorithms)| algorithms.iter())
            .any(|algorithm| has_signed(&leaf, *algorithm, message, signed.signature()))
            .then(HandshakeSignatureValid::assertion)
            .ok_or_else(|| CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(leaf) = Certificate::parse(der).filter(|leaf| leaf.is_version_1) else {
            return crypto::verify_tls13_signature(message, der, signed, &self.algorithms);
        };
        crypto::verify_tls13_signature_with_raw_key(
            message,
            &leaf.key_info.into(),
            signed,
            &self.algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse_all<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<Certificate<'a>> {
    certificates
        .iter()
        .filter_map(|der| Certificate::parse(der))
        .collect()
}

fn check_usable(certificate: &Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    if now.as_secs() > certificate.not_after_secs {
        Err(CertificateError::Expired)
    } else if now.as_secs() < certificate.not_before_secs {
        Err(CertificateError::NotValidYet)
    } else if certificate.forbids_server_auth {
        Err(CertificateError::InvalidPurpose)
    } else if certificate.has_name_constraints || certificate.has_unknown_critical_extension {
        Err(CertificateError::UnhandledCriticalExtension)
    } else {
        Ok(())
    }
}

fn has_signed(
    signer: &Certificate<'_>,
    algorithm: &dyn SignatureVerificationAlgorithm,
    message: &[u8],
    signature: &[u8],
) -> bool {
    algorithm.public_key_alg_id().as_ref() == signer.key_algorithm
        && algorithm
            .verify_signature(signer.key, message, signature)
            .is_ok()
}

/// Returns whether the certificate matches the host by libpq's rules: the common name counts only
/// without an alternative name of the host's type, and an IP address may be listed as a DNS name.
fn has_legacy_name(leaf: &Certificate<'_>, server_name: &ServerName<'_>) -> bool {
    let host = server_name.to_str();
    let (has_alternatives, wildcard) = match server_name {
        ServerName::DnsName(_) => {
            let wildcard = host
                .split_once('.')
                .map(|(_, domain)| format!("*.{domain}"));
            (!leaf.dns_names.is_empty(), wildcard)
        }
        _ => (leaf.has_ip_addresses, None),
    };
    let common_name = leaf.common_name().filter(|_| !has_alternatives);
    leaf.dns_names
        .iter()
        .copied()
        .chain(common_name)
        .any(|name| {
            let equals = |text: &str| name.eq_ignore_ascii_case(text.as_bytes());
            equals(&host) || wildcard.as_deref().is_some_and(equals)
        })
}
