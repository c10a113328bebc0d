//! The fields of an X.509 certificate of any version (RFC 5280, section 4.1), which rustls does not expose. Makes no
//! trust decisions.

use der::asn1::{AnyRef, BitStringRef, GeneralizedTime, UtcTime};
use der::{Decode, Reader, SliceReader};
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};

/// Context-specific tags in a TBSCertificate and in a GeneralName.
const TAG_VERSION: u8 = 0xa0;
const TAG_EXTENSIONS: u8 = 0xa3;
const TAG_DNS_NAME: u8 = 0x82;
const TAG_IP_ADDRESS: u8 = 0x87;

/// Encoded object identifiers.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const KEY_USAGE: &[u8] = &[0x55, 29, 15];
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 29, 30];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
/// Prefixes of the signature algorithms' identifiers; the last byte selects the hash.
const RSA_WITH: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1];
const ECDSA_WITH: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3];

/// The keyCertSign bit in the first byte of keyUsage.
const KEY_CERT_SIGN: u8 = 0x04;

/// A parsed certificate. Names and algorithms remain DER-encoded.
#[derive(Default)]
pub(super) struct Certificate<'a> {
    pub signed_data: &'a [u8],
    pub signature_algorithm: &'a [u8],
    pub signature: &'a [u8],
    pub is_version_1: bool,
    pub issuer: &'a [u8],
    pub subject: &'a [u8],
    pub not_before_secs: u64,
    pub not_after_secs: u64,
    /// The whole SubjectPublicKeyInfo, followed by its two parts.
    pub key_info: &'a [u8],
    pub key_algorithm: &'a [u8],
    pub key: &'a [u8],
    pub is_ca: bool,
    /// Maximum number of intermediate CAs below this certificate.
    pub max_path_length: Option<u32>,
    pub forbids_certificate_signing: bool,
    pub forbids_server_auth: bool,
    pub has_name_constraints: bool,
    pub has_unknown_critical_extension: bool,
    pub dns_names: Vec<&'a [u8]>,
    pub has_ip_addresses: bool,
}

impl<'a> Certificate<'a> {
    /// Parses a DER certificate. Returns `None` if it is malformed.
    pub(super) fn parse(der: &'a [u8]) -> Option<Certificate<'a>> {
        let [signed_data, algorithm, signature] = children(der)?[..] else {
            return None;
        };
        let fields = children(signed_data)?;
        let has_version = fields.first()?.starts_with(&[TAG_VERSION]);
        let (required, optional) = fields[usize::from(has_version)..].split_first_chunk()?;
        let [_serial, _algorithm, issuer, validity, subject, key_info] = *required;
        let [not_before, not_after] = children(validity)?[..] else {
            return None;
        };
        let [key_algorithm, key] = children(key_info)?[..] else {
            return None;
        };
        let mut certificate = Certificate {
            signed_data,
            signature_algorithm: content(algorithm)?,
            signature: bits(signature)?,
            is_version_1: !has_version,
            issuer,
            subject,
            not_before_secs: unix_time(not_before)?,
            not_after_secs: unix_time(not_after)?,
            key_info,
            key_algorithm: content(key_algorithm)?,
            key: bits(key)?,
            ..Certificate::default()
        };
        for field in optional
            .iter()
            .filter(|field| field.starts_with(&[TAG_EXTENSIONS]))
        {
            for extension in children(content(field)?)? {
                certificate.read_extension(extension)?;
            }
        }
        Some(certificate)
    }

    fn read_extension(&mut self, extension: &'a [u8]) -> Option<()> {
        let (id, is_critical, value) = match children(extension)?[..] {
            [id, value] => (id, false, content(value)?),
            [id, critical, value] => (id, bool::from_der(critical).ok()?, content(value)?),
            _ => return None,
        };
        match content(id)? {
            BASIC_CONSTRAINTS => {
                for field in children(value)? {
                    match bool::from_der(field) {
                        Ok(is_ca) => self.is_ca = is_ca,
                        Err(_) => self.max_path_length = Some(u32::from_der(field).ok()?),
                    }
                }
            }
            KEY_USAGE => {
                self.forbids_certificate_signing = bits(value)?.first()? & KEY_CERT_SIGN == 0
            }
            EXTENDED_KEY_USAGE => {
                let mut purposes = children(value)?.into_iter().filter_map(content);
                self.forbids_server_auth = !purposes.any(|purpose| purpose == SERVER_AUTH);
            }
            SUBJECT_ALT_NAME => {
                for name in children(value)? {
                    match *name.first()? {
                        TAG_DNS_NAME => self.dns_names.push(content(name)?),
                        TAG_IP_ADDRESS => self.has_ip_addresses = true,
                        _ => {}
                    }
                }
            }
            NAME_CONSTRAINTS => self.has_name_constraints = true,
            _ => self.has_unknown_critical_extension |= is_critical,
        }
        Some(())
    }

    /// The subject's first common name.
    pub(crate) fn common_name(&self) -> Option<&'a [u8]> {
        let mut attributes = children(self.subject)?
            .into_iter()
            .filter_map(children)
            .flatten();
        attributes.find_map(|attribute| match children(attribute)?[..] {
            [id, value] if content(id)? == COMMON_NAME => content(value),
            _ => None,
        })
    }
}

/// The `tls-server-end-point` data of a certificate (RFC 5929): its hash by the function of its signature, with
/// SHA-256 in place of MD5 and SHA-1. None for other signature algorithms, such as Ed25519.
pub fn channel_binding_hash(der: &[u8]) -> Option<Vec<u8>> {
    let algorithm = children(children(der)?.get(1)?)?;
    let (hash, prefix) = content(algorithm.first()?)?.split_last()?;
    Some(match (prefix, *hash) {
        (RSA_WITH, 14) | (ECDSA_WITH, 1) => Sha224::digest(der).to_vec(),
        (RSA_WITH, 4 | 5 | 11) | (ECDSA_WITH, 2) => Sha256::digest(der).to_vec(),
        (RSA_WITH, 12) | (ECDSA_WITH, 3) => Sha384::digest(der).to_vec(),
        (RSA_WITH, 13) | (ECDSA_WITH, 4) => Sha512::digest(der).to_vec(),
        _ => return None,
    })
}

/// Returns the content of a DER element, without its tag and length.
fn content(element: &[u8]) -> Option<&[u8]> {
    AnyRef::from_der(element).ok().map(AnyRef::value)
}

/// Returns the elements of a DER sequence or set, each with its tag and length.
fn children(element: &[u8]) -> Option<Vec<&[u8]>> {
    let mut reader = SliceReader::new(content(element)?).ok()?;
    let mut children = Vec::new();
    while !reader.is_finished() {
        children.push(reader.tlv_bytes().ok()?);
    }
    Some(children)
}

fn bits(element: &[u8]) -> Option<&[u8]> {
    Some(BitStringRef::from_der(element).ok()?.raw_bytes())
}

fn unix_time(element: &[u8]) -> Option<u64> {
    let since_epoch = match UtcTime::from_der(element) {
        Ok(time) => time.to_unix_duration(),
        Err(_) => GeneralizedTime::from_der(element).ok()?.to_unix_duration(),
    };
    Some(since_epoch.as_secs())
}
