//! Converts the keys of `x-skiff` that protect a site: `password` and `allow`.
//!
//! An empty value is an error, because it usually comes from an unset variable, and would publish the site.

use crate::fields::Fields;
use crate::files;
use crate::output::{Context, Draft};
use anyhow::{Context as _, anyhow, bail, ensure};
use sha1::{Digest as _, Sha1};
use skiff_json::json;
use skiff_routing::annotations::ALLOW_LIST;
use skiff_routing::maintenance::{RANGES_MAX, range};
use skiff_routing::password_hashes::{BCRYPT_COST_MAX, PASSWORD_BYTES_MAX, is_supported};
use skiff_types::base64;

const NGINX: &str = "nginx.ingress.kubernetes.io";
const HASH_PREFIXES: [&str; 10] = ["$apr1$", "$1$", "$2a$", "$2b$", "$2y$", "$5$", "$6$", "{SHA}", "{SSHA}", "{PLAIN}"];
const UNSUPPORTED_PREFIXES: [&str; 4] = ["$argon2", "$y$", "$7$", "$scrypt$"];

/// Returns the annotations for the site's Ingresses. The passwords go into the Secret `name`.
pub fn convert(
    context: &mut Context<'_>,
    draft: &mut Draft,
    site: &mut Fields,
    name: &str,
) -> anyhow::Result<Vec<(String, String)>> {
    let mut annotations = Vec::new();
    if site.rest.contains_key("allow") {
        annotations.push((ALLOW_LIST.to_owned(), allowed(site)?));
    }

    if site.rest.contains_key("password") {
        if let Some(users) = users(context, site)? {
            let content = json!({"data": {"auth": base64::encode(users.as_bytes())}});
            let secret = context.object("Secret", name, Some(&draft.service.name), content);
            draft.service.objects.push(secret);
        }
        let settings = [("auth-type", "basic"), ("auth-secret", name), ("auth-realm", &context.project.name)];
        annotations.extend(settings.map(|(key, value)| (format!("{NGINX}/{key}"), value.to_owned())));
    }
    Ok(annotations)
}

fn allowed(site: &mut Fields) -> anyhow::Result<String> {
    let path = site.at("allow");
    let texts = site.texts("allow")?;
    let entries =
        texts.iter().flat_map(|text| text.split(|character: char| character == ',' || character.is_whitespace()));

    let parse = |entry: &str| match range(entry) {
        Some(range) => Ok(range.to_string()),
        None => Err(anyhow!("{path}: {entry:?} is not an address or a range such as 203.0.113.0/24")),
    };
    let ranges: Vec<_> = entries.filter(|entry| !entry.is_empty()).map(parse).collect::<Result<_, _>>()?;

    ensure!(!ranges.is_empty(), "{path} is empty; set its variable, or remove the key to admit everyone");
    ensure!(ranges.len() <= RANGES_MAX, "{path} has more than {RANGES_MAX} entries; use wider ranges");
    Ok(ranges.join(","))
}

/// The htpasswd file, or `None` if the secret's own file is missing.
fn users(context: &mut Context<'_>, site: &mut Fields) -> anyhow::Result<Option<String>> {
    let path = site.at("password");
    let source = site.text("password")?;
    let source =
        source.with_context(|| format!("{path} is empty; name a secret, or remove the key to admit everyone"))?;

    // The value may be the password itself, so the message leaves it out.
    let mut definition = context.definition("secrets", &source, &path).map_err(|_| {
        anyhow!("{path} must name an entry of the top-level `secrets:`, which holds lines of USER:PASSWORD")
    })?;
    let is_external = definition.take("external").is_some_and(|external| external != false && external != "false");
    ensure!(!is_external, "{path}: the secret {source} is external; give it a `file` or an `environment`");
    files::ensure_one_source(&definition, false)?;

    let Some(content) = files::content(context, "secrets", &source, &mut definition)? else { return Ok(None) };
    let users = skiff_base::text::decode(&content.bytes).map_err(anyhow::Error::from).and_then(|text| htpasswd(&text));
    users.map(Some).with_context(|| format!("{path}: the secret {source}"))
}

/// Hashes the passwords that are in the clear, since htpasswd's `{PLAIN}` cannot hold a colon. No message has a line.
fn htpasswd(text: &str) -> anyhow::Result<String> {
    let mut file = String::new();
    let lines = (1..).zip(text.lines().map(str::trim));

    for (number, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        let Some((user, password)) =
            line.split_once(':').filter(|(user, password)| !user.is_empty() && !password.is_empty())
        else {
            bail!("line {number} must be USER:PASSWORD, such as team:s3cret, or a line from htpasswd");
        };
        let starts_with_any = |prefixes: &[&str]| prefixes.iter().any(|prefix| password.starts_with(prefix));
        let is_hash = starts_with_any(&HASH_PREFIXES);
        ensure!(
            !starts_with_any(&UNSUPPORTED_PREFIXES) && (!is_hash || is_supported(password)),
            "line {number} has an unsupported hash; use `htpasswd -nB USER`, with a cost of at most {BCRYPT_COST_MAX}"
        );
        ensure!(
            password.len() <= PASSWORD_BYTES_MAX,
            "line {number} has a password of over {PASSWORD_BYTES_MAX} bytes"
        );

        if is_hash {
            file += &format!("{line}\n");
        } else {
            file += &format!("{user}:{{SHA}}{}\n", base64::encode(&Sha1::digest(password)));
        }
    }

    ensure!(!file.is_empty(), "it is empty; write a line of USER:PASSWORD");
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::Value;

    #[test]
    fn passwords_are_hashed_and_never_shown() {
        for (text, expected) in [
            ("ann:open sesame, a longer one\r\n", Ok("ann:{SHA}i8QuiUDBGAViIoR1Td2Jw/e0BNE=\n")),
            ("# staff\n\nann:$apr1$a$b\nbob:{PLAIN}c", Ok("ann:$apr1$a$b\nbob:{PLAIN}c\n")),
            ("hunter2", Err("line 1 must be USER:PASSWORD")),
            ("ann:hunter2\nbob:", Err("line 2 must be USER:PASSWORD")),
            ("ann:$argon2id$hunter2", Err("unsupported hash")),
            ("ann:$2y$31$hunter2", Err("a cost of at most 14")),
            ("ann:$6$rounds=999999999$salt$hunter2", Err("unsupported hash")),
            ("\n", Err("it is empty")),
        ] {
            match (htpasswd(text).map_err(|error| error.to_string()), expected) {
                (Err(error), Err(part)) => assert!(error.contains(part) && !error.contains("hunter2"), "{error}"),
                (result, expected) => assert_eq!(result.as_deref().ok(), expected.ok(), "{text}"),
            }
        }
    }

    #[test]
    fn a_list_without_a_valid_range_is_an_error() {
        let parse = |value: Value| allowed(&mut Fields::new(String::new(), json!({"allow": value})).unwrap()).ok();

        assert_eq!(
            parse(json!(["192.0.2.7", "10.1.2.3/8, 2001:db8::/32"])).unwrap(),
            "192.0.2.7/32,10.0.0.0/8,2001:db8::/32"
        );
        for value in [json!(""), json!([]), json!([""]), json!("office"), json!(["192.0.2.0/33"]), json!(true)] {
            assert_eq!(parse(value.clone()), None, "{value}");
        }
    }
}
