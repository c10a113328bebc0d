//! Reads a profile from `~/.aws/credentials` and `~/.aws/config`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::client_config::EnvVariables;

/// The settings of an AWS profile. A nested setting has the key `outer.inner`.
pub(super) type AwsProfile = BTreeMap<String, String>;

/// Loads the profile named by `requested` or else by `AWS_PROFILE`, which must exist. If neither is
/// set, loads `default`, which may be absent.
pub(crate) fn load_profile(
    requested: Option<&str>,
    variables: &EnvVariables,
) -> Result<AwsProfile, String> {
    let named = requested.or_else(|| variables.get("AWS_PROFILE").map(String::as_str));
    let name = named.unwrap_or("default");
    let locate = |variable: &str, file: &str| {
        let configured = variables.get(variable).map(PathBuf::from);
        configured.or_else(|| {
            Some(
                PathBuf::from(variables.get("HOME")?)
                    .join(".aws")
                    .join(file),
            )
        })
    };
    let mut found = AwsProfile::new();
    let mut exists = false;
    let files = [
        locate("AWS_CONFIG_FILE", "config"),
        locate("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
    ];
    // The credentials file overrides the config file.
    for path in files.iter().flatten() {
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => return Err(format!("cannot read {}: {error}", path.display())),
        };
        if let Some(section) = parse_section(&text, name) {
            exists = true;
            found.extend(section);
        }
    }
    match (exists, named) {
        (false, Some(name)) => Err(format!(
            "AWS profile {name} was not found in the config or credentials file (by default \
             in ~/.aws)"
        )),
        _ => Ok(found),
    }
}

/// Parses the section `[name]` or `[profile name]`. Returns `None` if neither exists.
fn parse_section(text: &str, name: &str) -> Option<AwsProfile> {
    let mut found = None;
    let (mut within, mut outer) = (false, String::new());
    for line in text.lines() {
        let bare = line.trim();
        if bare.is_empty() || bare.starts_with(['#', ';']) {
            continue;
        }
        if let Some(header) = bare.strip_prefix('[') {
            let header = header.split(']').next().unwrap_or_default().trim();
            let header = header.strip_prefix("profile ").unwrap_or(header).trim();
            within = header == name;
            if within {
                found.get_or_insert_with(AwsProfile::new);
            }
            continue;
        }
        let (Some(found), Some((key, value))) = (&mut found, bare.split_once('=')) else {
            continue;
        };
        if !within {
            continue;
        }
        let (key, value) = (key.trim(), value.trim());
        if line.starts_with([' ', '\t']) {
            found.insert(format!("{outer}.{key}"), value.to_owned());
        } else {
            key.clone_into(&mut outer);
            found.insert(key.to_owned(), value.to_owned());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_ends_where_the_next_begins() {
        let text = "# keys\n[default]\nregion = eu-west-1\n\n[profile work ]\nregion=eu-central-1\n\
                    s3 =\n  addressing_style = path\n; end\n[x]\nregion=none\n";
        let work = parse_section(text, "work").expect("the section exists");
        assert_eq!(work["region"], "eu-central-1");
        assert_eq!(work["s3.addressing_style"], "path");
        assert_eq!(parse_section(text, "default").map(|one| one.len()), Some(1));
        assert_eq!(parse_section(text, "wor"), None);
    }
}
