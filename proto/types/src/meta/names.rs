//! Name validation: DNS labels, subdomains, qualified names, label values, environment variable names and more.
//!
//! Each function returns the error messages, or an empty list if the value is valid.
//!
//! Source: RFC 1123, RFC 1035 and the Kubernetes API conventions on names.

use std::net::IpAddr;

const DNS1123_LABEL_MAX: usize = 63;
const DNS1123_SUBDOMAIN_MAX: usize = 253;
const QUALIFIED_NAME_MAX: usize = 63;
const LABEL_VALUE_MAX: usize = 63;

const DNS1123_LABEL: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";
const DNS1123_SUBDOMAIN: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
const DNS1123_SUBDOMAIN_UNDERSCORE: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*')";
const DNS1035_LABEL: &str = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')";
const WILDCARD_SUBDOMAIN: &str = "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character (e.g. '*.example.com', regex used for validation is '\\*\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
const QUALIFIED_NAME: &str = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";
const LABEL_VALUE: &str = "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')";
const ENV_VAR: &str =
    "a valid environment variable name must consist only of printable ASCII characters other than '='";
const CONFIG_MAP_KEY: &str = "a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')";
const C_IDENTIFIER: &str = "a valid C identifier must start with alphabetic character or '_', followed by a string of alphanumeric characters or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName', regex used for validation is '[A-Za-z_][A-Za-z0-9_]*')";

/// Length error for object names, in characters.
fn too_long(max: usize) -> String {
    format!("must be no more than {max} characters")
}

/// Length error for label keys and values, in bytes.
fn too_many_bytes(max: usize) -> String {
    format!("must be no more than {max} bytes")
}

fn is_lower_alphanumeric(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit()
}

fn matches_charset(text: &str, is_allowed_anywhere: fn(u8) -> bool, is_allowed_inside: fn(u8) -> bool) -> bool {
    let bytes = text.as_bytes();
    match (bytes.first(), bytes.last()) {
        (Some(first), Some(last)) => {
            is_allowed_anywhere(*first)
                && is_allowed_anywhere(*last)
                && bytes.iter().all(|byte| is_allowed_anywhere(*byte) || is_allowed_inside(*byte))
        }
        _ => false,
    }
}

fn is_label(text: &str) -> bool {
    matches_charset(text, is_lower_alphanumeric, |byte| byte == b'-')
}

/// An RFC 1123 label: at most 63 of `a-z0-9-`.
pub fn dns1123_label(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > DNS1123_LABEL_MAX {
        errors.push(too_long(DNS1123_LABEL_MAX));
    }
    if !is_label(value) {
        // A valid subdomain fails only because of its dots, so report just that.
        errors.push(if is_subdomain(value) { "must not contain dots".into() } else { DNS1123_LABEL.into() });
    }
    errors
}

fn is_subdomain(value: &str) -> bool {
    !value.is_empty() && value.split('.').all(is_label)
}

/// An RFC 1123 subdomain: labels joined by dots, at most 253.
pub fn dns1123_subdomain(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > DNS1123_SUBDOMAIN_MAX {
        errors.push(too_long(DNS1123_SUBDOMAIN_MAX));
    }
    if !is_subdomain(value) {
        errors.push(DNS1123_SUBDOMAIN.into());
    }
    errors
}

/// As [`dns1123_subdomain`], and `_` at the start of a label or inside it.
pub fn dns1123_subdomain_with_underscore(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > DNS1123_SUBDOMAIN_MAX {
        errors.push(too_long(DNS1123_SUBDOMAIN_MAX));
    }

    let is_valid = !value.is_empty()
        && value.split('.').all(|label| {
            is_label(label.strip_prefix('_').unwrap_or(label))
                || matches_charset(label, is_lower_alphanumeric, |byte| byte == b'-' || byte == b'_')
        });
    if !is_valid {
        errors.push(DNS1123_SUBDOMAIN_UNDERSCORE.into());
    }
    errors
}

/// An RFC 1035 label: an RFC 1123 label that starts with a letter.
pub fn dns1035_label(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > DNS1123_LABEL_MAX {
        errors.push(too_long(DNS1123_LABEL_MAX));
    }
    if !(is_label(value) && value.as_bytes()[0].is_ascii_lowercase()) {
        errors.push(DNS1035_LABEL.into());
    }
    errors
}

/// `*.` and a subdomain.
pub fn wildcard_dns1123_subdomain(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > DNS1123_SUBDOMAIN_MAX {
        errors.push(too_long(DNS1123_SUBDOMAIN_MAX));
    }
    if !value.strip_prefix("*.").is_some_and(is_subdomain) {
        errors.push(WILDCARD_SUBDOMAIN.into());
    }
    errors
}

fn is_qualified_part(value: &str) -> bool {
    matches_charset(value, |byte| byte.is_ascii_alphanumeric(), |byte| matches!(byte, b'-' | b'_' | b'.'))
}

/// `[prefix/]name`, the form of label and annotation keys.
pub fn qualified_name(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    let parts: Vec<&str> = value.split('/').collect();
    let name = match parts.as_slice() {
        [name] => *name,
        [prefix, name] => {
            if prefix.is_empty() {
                errors.push("prefix part must be non-empty".into());
            } else {
                errors.extend(dns1123_subdomain(prefix).into_iter().map(|problem| format!("prefix part {problem}")));
            }
            *name
        }
        _ => {
            errors.push(format!(
                "a qualified name {} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')",
                QUALIFIED_NAME
            ));
            return errors;
        }
    };

    if name.is_empty() {
        errors.push("name part must be non-empty".into());
    } else if name.len() > QUALIFIED_NAME_MAX {
        errors.push(format!("name part {}", too_many_bytes(QUALIFIED_NAME_MAX)));
    }
    if !is_qualified_part(name) {
        errors.push(format!("name part {QUALIFIED_NAME}"));
    }
    errors
}

/// A label's value: empty, or at most 63 of `A-Za-z0-9-_.` with alphanumeric ends.
pub fn label_value(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > LABEL_VALUE_MAX {
        errors.push(too_many_bytes(LABEL_VALUE_MAX));
    }
    if !value.is_empty() && !is_qualified_part(value) {
        errors.push(LABEL_VALUE.into());
    }
    errors
}

/// The name of an environment variable: printable ASCII without `=`.
pub fn env_var_name(value: &str) -> Vec<String> {
    let is_valid = !value.is_empty() && value.bytes().all(|byte| (0x20..=0x7e).contains(&byte) && byte != b'=');
    if is_valid { Vec::new() } else { vec![ENV_VAR.into()] }
}

/// A key of a ConfigMap or a Secret, which may become a file name.
pub fn config_map_key(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > DNS1123_SUBDOMAIN_MAX {
        errors.push(too_long(DNS1123_SUBDOMAIN_MAX));
    }
    if value.is_empty() || !value.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'))
    {
        errors.push(CONFIG_MAP_KEY.into());
    }
    match value {
        "." => errors.push("must not be '.'".into()),
        ".." => errors.push("must not be '..'".into()),
        _ if value.starts_with("..") => errors.push("cannot have a leading '..'".into()),
        _ => {}
    }
    errors
}

pub fn c_identifier(value: &str) -> Vec<String> {
    let is_valid = value.bytes().next().is_some_and(|byte| byte.is_ascii_alphabetic() || byte == b'_')
        && value.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_valid { Vec::new() } else { vec![C_IDENTIFIER.into()] }
}

/// A port's name (RFC 6335 with Kubernetes' limits): at most 15 of `a-z0-9-`, at least one letter.
pub fn port_name(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > 15 {
        errors.push("must be no more than 15 characters".to_string());
    }
    if !value.bytes().all(|byte| is_lower_alphanumeric(byte) || byte == b'-') {
        errors.push("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)".into());
    }
    if !value.bytes().any(|byte| byte.is_ascii_lowercase()) {
        errors.push("must contain at least one letter (a-z)".into());
    }
    if value.contains("--") {
        errors.push("cannot have two hyphens in a row".into());
    }
    if value.starts_with('-') || value.ends_with('-') {
        errors.push("cannot have a hyphen at either end".into());
    }
    errors
}

/// A port's number.
pub fn port_number(port: i64) -> Vec<String> {
    if (1..=65535).contains(&port) { Vec::new() } else { vec!["must be between 1 and 65535, inclusive".into()] }
}

/// A URL path segment: not `.` or `..`, and without `/` or `%`.
pub fn path_segment(value: &str) -> Vec<String> {
    match value {
        "." | ".." => vec![format!("may not be '{value}'")],
        _ => ["/", "%"]
            .iter()
            .filter(|forbidden| value.contains(**forbidden))
            .map(|forbidden| format!("may not contain '{forbidden}'"))
            .collect(),
    }
}

/// Masks a trailing dash in `generateName`, which is valid because a suffix follows.
pub fn mask_trailing_dash(value: &str) -> String {
    match value.strip_suffix('-') {
        Some(stem) if !stem.is_empty() => {
            let mut masked: String = stem.to_string();
            masked.pop();
            masked.push('a');
            masked
        }
        _ => value.to_string(),
    }
}

/// An HTTP header name.
pub fn http_header_name(value: &str) -> Vec<String> {
    let is_valid = !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if is_valid {
        return Vec::new();
    }
    vec!["a valid HTTP header must consist of alphanumeric characters or '-' (e.g. 'X-Header-Name', regex used for validation is '[-A-Za-z0-9]+')".into()]
}

/// A domain-prefixed path, such as a controller name.
pub fn domain_prefixed_path(value: &str) -> Vec<String> {
    let Some((domain, path)) = value.split_once('/').filter(|(domain, path)| !domain.is_empty() && !path.is_empty())
    else {
        return vec!["must be a domain-prefixed path (such as \"acme.io/foo\")".into()];
    };
    let mut errors = dns1123_subdomain(domain);
    let is_path_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"/:@%_.~!$&'()*+,;=-".contains(&byte);
    if !path.bytes().all(is_path_byte) {
        errors.push("Invalid path (regex used for validation is '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')".into());
    }
    errors
}

/// An IPv4 or IPv6 address in canonical form.
pub fn ip(value: &str) -> Vec<String> {
    match value.parse() {
        // Programs disagree about the family of these, which has led to bypassed filters.
        Ok(IpAddr::V6(ip)) if ip.to_ipv4_mapped().is_some() => {
            vec!["write the IPv4 address without the prefix ::ffff:".into()]
        }
        Ok(_) => Vec::new(),
        Err(_) => vec!["must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)".into()],
    }
}

/// A network: an address without host bits, and a prefix length.
pub fn cidr(value: &str) -> Vec<String> {
    match has_host_bits(value) {
        Some(true) => vec!["must start at the first address of its range".into()],
        _ => interface_address(value),
    }
}

/// An address with the prefix length of its network.
pub fn interface_address(value: &str) -> Vec<String> {
    match (has_host_bits(value), value.split_once('/')) {
        (Some(_), Some((address, _))) => ip(address),
        _ => vec!["must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)".into()],
    }
}

/// Whether the address has bits set beyond the prefix. `None` if the value is not an address with a canonical prefix
/// length.
fn has_host_bits(value: &str) -> Option<bool> {
    let network = crate::cidr::parse_network(value)?;
    value.ends_with(&format!("/{}", network.prefix_len())).then(|| network != network.trunc())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_names() {
        let check = |rule: fn(&str) -> Vec<String>, value: &str, is_valid: bool| {
            assert_eq!(rule(value).is_empty(), is_valid, "{value:?}: {:?}", rule(value));
        };

        for (value, is_valid) in [("a", true), ("a-b", true), ("", false), ("-a", false), ("A", false), ("a.b", false)]
        {
            check(dns1123_label, value, is_valid);
        }

        for (value, is_valid) in [("a.b", true), ("a..b", false), ("", false), (".a", false)] {
            check(dns1123_subdomain, value, is_valid);
        }

        for (value, is_valid) in [("a", true), ("1a", false), ("", false)] {
            check(dns1035_label, value, is_valid);
        }

        for (value, is_valid) in [("a/b", true), ("/b", false), ("a/", false), ("a/b/c", false), ("A_b.c", true)] {
            check(qualified_name, value, is_valid);
        }

        for (value, is_valid) in [("", true), ("x_Y.z", true), ("-x", false)] {
            check(label_value, value, is_valid);
        }

        for (value, is_valid) in [("http", true), ("80", false), ("a--b", false), ("waytoolongportname", false)] {
            check(port_name, value, is_valid);
        }

        for (value, is_valid) in [("A", true), ("a=b", false), ("", false), ("a b", true)] {
            check(env_var_name, value, is_valid);
        }
    }
}
