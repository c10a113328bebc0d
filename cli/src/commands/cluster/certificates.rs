//! `sterna tls`: creates a CA, and issues and revokes certificates.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use common::access::{Role, canonical_serial, check_user_name};
use common::base::error_code::{Code, Failure};
use common::base::failure_json::API_VERSION;
use proto::tls::authority::{self, CertificateRequest, PemPair};
use proto::tls::certificate::CertificateInfo;
use proto::tls::directory::AUTHORITY_FILE;
use proto::v1;
use serde_json::{Value, json};

use crate::cli::{CertificateArgs, GlobalArgs, TlsCommand};
use crate::cluster_client::{AdminStub, ClusterClient, decode_reply};
use crate::output::error::{Result, io_failure};
use crate::{output, private_files};

const AUTHORITY_KEY_FILE: &str = "ca.key";
const AUTHORITY_LIFETIME: Duration = Duration::from_secs(3_653 * 86_400);
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

pub async fn run(command: TlsCommand, global: &GlobalArgs) -> Result<u8> {
    let dir = || {
        global
            .tls_dir
            .as_deref()
            .ok_or_else(|| Failure::new(Code::Usage, "specify --tls-dir DIR"))
    };
    let issued = match command {
        TlsCommand::Init(args) => init(dir()?, &args)?,
        TlsCommand::Issue {
            role,
            name,
            out,
            certificate,
        } => vec![issue(dir()?, role, &name, out, &certificate)?],
        TlsCommand::Revoke {
            user: Some(name), ..
        } => return revoke_user(&name, global).await.map(|()| 0),
        TlsCommand::Revoke { certificate, .. } => {
            return revoke(&certificate.unwrap_or_default(), global)
                .await
                .map(|()| 0);
        }
    };
    let columns = [
        ("ROLE", "role"),
        ("FILE", "file"),
        ("SERIAL", "serial"),
        ("EXPIRES", "expires"),
    ];
    let table = super::raft_and_transaction_admin::render_json_table(&issued, &columns);
    output::print_result(
        global,
        &json!({ "api_version": API_VERSION, "certificates": issued }),
        &table,
    )?;
    output::print_note(
        global.quiet,
        "ca.key gives full control of the cluster: copy it to no other machine",
    );
    Ok(0)
}

fn unusable(error: impl std::fmt::Display) -> Failure {
    Failure::new(Code::ClusterTls, error.to_string())
}

fn write_file(path: &Path, text: &str) -> Result<()> {
    let written = path
        .parent()
        .map_or(Ok(()), private_files::create_dir)
        .and_then(|()| private_files::write(path, text.as_bytes()));
    written.map_err(|error| io_failure(Code::ClusterTls, path.display(), &error))
}

fn init(dir: &Path, args: &CertificateArgs) -> Result<Vec<Value>> {
    if [AUTHORITY_FILE, AUTHORITY_KEY_FILE]
        .iter()
        .any(|name| dir.join(name).exists())
    {
        let failure = Failure::new(Code::Usage, format!("{} already has a CA", dir.display()));
        return Err(
            failure.fix("add certificates with `sterna tls issue`, or choose an empty directory")
        );
    }
    let authority =
        authority::create_authority(SystemTime::now() + AUTHORITY_LIFETIME.max(args.expires))
            .map_err(unusable)?;
    let roles = [Role::Coordinator, Role::Worker, Role::Admin].into_iter();
    let issued = roles
        .map(|role| write_certificate(&authority, role, role.name(), dir, args))
        .collect::<Result<_>>()?;
    write_file(&dir.join(AUTHORITY_KEY_FILE), &authority.key)?;
    write_file(&dir.join(AUTHORITY_FILE), &authority.certificate)?;
    Ok(issued)
}

fn issue(
    dir: &Path,
    role: Role,
    name: &str,
    out: Option<PathBuf>,
    args: &CertificateArgs,
) -> Result<Value> {
    check_user_name(name).map_err(|what| Failure::new(Code::Usage, what))?;
    let read = |name: &str| {
        let path = dir.join(name);
        std::fs::read_to_string(&path)
            .map_err(|error| io_failure(Code::ClusterTls, path.display(), &error))
    };
    let authority = PemPair {
        certificate: read(AUTHORITY_FILE)?,
        key: read(AUTHORITY_KEY_FILE)?,
    };
    let out = out.unwrap_or_else(|| dir.join(name));
    let issued = write_certificate(&authority, role, name, &out, args)?;
    write_file(&out.join(AUTHORITY_FILE), &authority.certificate)?;
    Ok(issued)
}

/// Issues a certificate into `dir`, replacing any of the same role, and returns its description.
fn write_certificate(
    authority: &PemPair,
    role: Role,
    name: &str,
    dir: &Path,
    args: &CertificateArgs,
) -> Result<Value> {
    let hosts = [&LOOPBACK_HOSTS.map(str::to_owned)[..], &args.host].concat();
    let request = CertificateRequest {
        role,
        name,
        hosts: &hosts,
        not_after: SystemTime::now() + args.expires,
    };
    let pair = authority::issue(authority, &request).map_err(unusable)?;
    let info = CertificateInfo::from_pem(pair.certificate.as_bytes()).map_err(unusable)?;
    let file = dir.join(format!("{role}.crt"));
    write_file(&file.with_extension("key"), &pair.key)?;
    write_file(&file, &pair.certificate)?;
    Ok(json!({
        "role": role, "name": name, "file": file.display().to_string(), "serial": info.serial,
        "expires": output::format_timestamp(info.not_after.0),
    }))
}

async fn revoke_user(name: &str, global: &GlobalArgs) -> Result<()> {
    let reply = ClusterClient::for_cluster(global)?
        .revoke_user(name)
        .await?;
    if reply["known"] == false {
        let note =
            format!("warning: no token or audit record has the name {name}; check its spelling");
        output::print_note(false, &note);
    }
    output::print_result(global, &reply, &format!("user/{name} revoked"))
}

/// Parses a serial number, but not a name that consists of hexadecimal digits, such as `ada`.
fn parse_serial(text: &str) -> Option<String> {
    const BARE_DIGITS_MIN: usize = 15;
    let is_unambiguous = text.len() >= BARE_DIGITS_MIN
        || text.contains(':')
        || text.starts_with(|c: char| c.is_ascii_digit());
    canonical_serial(text.strip_prefix("0x").or(is_unambiguous.then_some(text))?)
}

async fn revoke(certificate: &str, global: &GlobalArgs) -> Result<()> {
    let serial = match (std::fs::read(certificate), parse_serial(certificate)) {
        (Ok(pem), _) => {
            CertificateInfo::from_pem(&pem)
                .map_err(|why| Failure::new(Code::Usage, format!("{certificate}: {why}")))?
                .serial
        }
        (Err(_), Some(serial)) => serial,
        (Err(error), None) => {
            let what =
                format!("{certificate} is neither a serial number nor a readable file: {error}");
            return Err(Failure::new(Code::Usage, what)
                .fix("to revoke a user: sterna tls revoke --user NAME")
                .fix("write the serial number with the prefix 0x"));
        }
    };
    let (client, request) = (
        ClusterClient::for_cluster(global)?,
        v1::RevokeCertificateRequest { serial },
    );
    let reply = client
        .call_raw(async |mut admin: AdminStub| admin.revoke_certificate(request.clone()).await)
        .await?;
    output::print_note(
        global.quiet,
        "other certificates with the same name remain valid; --user NAME revokes them all",
    );
    output::print_result(
        global,
        &decode_reply::<Value>(&reply)?,
        &format!("certificate/{} revoked", request.serial),
    )
}
