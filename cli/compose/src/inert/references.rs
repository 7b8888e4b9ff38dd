//! Finds the short names of the original's Services, such as `db.shop`. A copy cannot rewrite them, because a module
//! or a file may have the same name.

use super::edit::visit_strings;
use skiff_json::Value;
use skiff_types::{base64, meta};
use std::collections::BTreeSet;

/// Those of `names`, each `SERVICE.NAMESPACE`, that the object's spec or data has as a host name.
pub fn references<'n>(object: &Value, names: &'n BTreeSet<String>) -> BTreeSet<&'n String> {
    let is_encoded = meta::kind(object) == "Secret";
    let mut content = object.get("spec").unwrap_or(&object["data"]).clone();
    let mut found = BTreeSet::new();

    visit_strings(&mut content, "", &mut |_, value| {
        let decoded = is_encoded.then(|| String::from_utf8(base64::decode(value)?).ok()).flatten();
        let text = decoded.as_ref().unwrap_or(value).to_ascii_lowercase();

        for host in text.split(|character: char| !character.is_ascii_alphanumeric() && !"-.".contains(character)) {
            let host = host.split(".svc").next().unwrap_or(host);
            let without_pod = host.split_once('.').map_or(host, |(_, service)| service);
            found.extend(names.get(host).or(names.get(without_pod)));
        }
    });
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn a_name_counts_only_as_a_whole_host() {
        let names = BTreeSet::from(["db.shop".to_owned()]);

        for (text, expected) in [
            ("postgres://app@db.shop:5432/orders", 1),
            ("db-0.db.shop", 1),
            ("DB.SHOP.SVC.cluster.local", 1),
            ("db.shop.example.org", 0),
            ("mydb.shop db.staging.svc db", 0),
        ] {
            for (kind, value) in [("ConfigMap", text.to_owned()), ("Secret", base64::encode(text.as_bytes()))] {
                assert_eq!(
                    references(&json!({"kind": kind, "data": {"url": value}}), &names).len(),
                    expected,
                    "{text}"
                );
            }
        }
    }
}
