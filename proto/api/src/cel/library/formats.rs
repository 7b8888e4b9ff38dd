//! CEL format library. `format.dns1123Label().validate(name)` returns none for a valid string, or else the errors.

use super::urls::split_url;
use super::{opaque_type, texts};
use crate::cel::budget::take;
use cel::common::types::{CelOptional, CelString, STRING_TYPE};
use cel::common::value::{CowVal, Val};
use cel::{DeclarationError, Env, ExecutionError};
use skiff_types::meta::names;

opaque_type!(
    /// The name of a format.
    Format(&'static str) = "kubernetes.NamedFormat"
);

type Validator = fn(&str) -> Vec<String>;

/// Source: Kubernetes documentation, "Kubernetes CEL format library".
const FORMATS: [(&str, Validator); 13] = [
    ("dns1123Label", names::dns1123_label),
    ("dns1123Subdomain", names::dns1123_subdomain),
    ("dns1035Label", names::dns1035_label),
    ("qualifiedName", names::qualified_name),
    ("dns1123LabelPrefix", |text| names::dns1123_label(&names::mask_trailing_dash(text))),
    ("dns1123SubdomainPrefix", |text| names::dns1123_subdomain(&names::mask_trailing_dash(text))),
    ("dns1035LabelPrefix", |text| names::dns1035_label(&names::mask_trailing_dash(text))),
    ("labelValue", names::label_value),
    ("uri", |text| error_unless(split_url(text).is_some(), "invalid URI for request")),
    ("uuid", |text| error_unless(is_uuid(text), "is not a UUID")),
    ("byte", |text| error_unless(skiff_types::base64::decode(text).is_some(), "invalid base64")),
    ("date", |text| error_unless(chrono::NaiveDate::parse_from_str(text, "%Y-%m-%d").is_ok(), "invalid date")),
    ("datetime", |text| error_unless(chrono::DateTime::parse_from_rfc3339(text).is_ok(), "invalid datetime")),
];

fn error_unless(is_valid: bool, message: &str) -> Vec<String> {
    if is_valid { Vec::new() } else { vec![message.into()] }
}

/// 32 hex digits, with optional hyphens.
fn is_uuid(text: &str) -> bool {
    let group_lengths = [8, 4, 4, 4, 12];
    let mut rest = text;
    for (index, length) in group_lengths.into_iter().enumerate() {
        let Some((digits, after)) = rest.split_at_checked(length) else { return false };
        if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return false;
        }
        rest = if index + 1 < group_lengths.len() { after.strip_prefix('-').unwrap_or(after) } else { after };
    }
    rest.is_empty()
}

fn find_format(name: &str) -> Option<Format> {
    FORMATS.iter().find(|(format_name, _)| *format_name == name).map(|(format_name, _)| Format(format_name))
}

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    /// Overloads cannot capture state, so each format gets a separate function.
    macro_rules! declare_formats {
        ($($index:literal)*) => {$(
            let name = format!("format.{}", FORMATS[$index].0);
            env.add_overload(&name, &name, vec![], |_| Ok(CowVal::owned(Format(FORMATS[$index].0))))?;
        )*};
    }
    declare_formats!(0 1 2 3 4 5 6 7 8 9 10 11 12);

    env.add_overload("format.named", "format.named", vec![STRING_TYPE], named)?;
    let format = <Format as Val>::cel_type().to_owned();
    env.add_member_overload("validate", "format.validate(string)", format, vec![STRING_TYPE], validate)
}

fn named<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [name] = take(args)?;
    let format = name.downcast_ref::<CelString<'_>>().and_then(|name| find_format(name.inner()));
    Ok(CowVal::owned(format.map_or_else(CelOptional::none, |format| CelOptional::of(Box::new(format)))))
}

fn validate<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let [format, text] = take(args)?;
    let validator =
        format.downcast_ref::<Format>().and_then(|format| FORMATS.iter().find(|(name, _)| *name == format.0));
    let Some(((_, validator), text)) = validator.zip(text.downcast_ref::<CelString<'_>>()) else {
        return Err(ExecutionError::missing_argument_or_target());
    };
    let errors = validator(text.inner());
    Ok(CowVal::owned(if errors.is_empty() { CelOptional::none() } else { CelOptional::of(Box::new(texts(errors))) }))
}
