//! What options of other programs' URLs are to MySQL and MariaDB.

use crate::engine::theirs::{Said, Theirs};

pub fn option(option: &Theirs<'_>) -> Said {
    let value = option.value;
    if ["socket", "ssl-mode", "ssl-ca", "local-infile"].contains(&option.typed) {
        return Said::Ours;
    }
    let lower = value.to_ascii_lowercase();
    let (on, off) = (
        ["1", "true", "on", ""].contains(&lower.as_str()),
        ["0", "false", "off"].contains(&lower.as_str()),
    );
    match option.key.as_str() {
        "unixsocket" | "socketpath" | "socket" => Said::As(format!("socket={value}")),
        "sslca" => Said::As(format!("ssl-ca={value}")),
        "sslcert" => Said::As(format!("ssl-cert={value}")),
        "sslkey" => Said::As(format!("ssl-key={value}")),
        "sslmode" => {
            let mode = match lower.as_str() {
                "disable" => "DISABLED".to_owned(),
                "prefer" => "PREFERRED".to_owned(),
                "require" | "trust" => "REQUIRED".to_owned(),
                _ => lower.to_ascii_uppercase(),
            };
            Said::As(format!("ssl-mode={mode}"))
        }
        "usessl" | "ssl" if on => Said::As("ssl-mode=PREFERRED".to_owned()),
        "usessl" | "ssl" if off => Said::As("ssl-mode=DISABLED".to_owned()),
        // As Node's driver has it, and Prisma's.
        "ssl" if lower.contains("rejectunauthorized") => Said::As(if lower.contains("false") {
            "ssl-mode=REQUIRED".to_owned()
        } else {
            "ssl-mode=VERIFY_IDENTITY".to_owned()
        }),
        "sslaccept" if lower == "strict" => Said::As("ssl-mode=VERIFY_IDENTITY".to_owned()),
        "sslaccept" if lower == "accept_invalid_certs" => Said::As("ssl-mode=PREFERRED".to_owned()),
        "verifyservercertificate" if on => Said::As("ssl-mode=VERIFY_CA".to_owned()),
        "verifyservercertificate" if off => Said::Nothing,
        "requiressl" if on => Said::As("ssl-mode=REQUIRED".to_owned()),
        "requiressl" if off => Said::Nothing,
        "localinfile" | "allowloadlocalinfile" if on => Said::As("local-infile=on".to_owned()),
        "localinfile" | "allowloadlocalinfile" if off => Said::As("local-infile=off".to_owned()),
        _ => Said::Unknown,
    }
}
