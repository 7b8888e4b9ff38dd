//! CEL device selectors of ResourceClaims and DeviceClasses.
//!
//! Source: Kubernetes API reference, `CELDeviceSelector`.

use super::library::{amount, version};
use super::{BoxedVal, EvalResult, Program, Scope, Untyped, from_json};
use super::{RunError, to_eval_result};
use cel::common::types::{CelMap, CelMapKey};
use skiff_json::Value;
use std::collections::HashMap;

skiff_types::message_error! {
    /// A device selector whose evaluation failed.
    SelectorError
}

/// Total budget for all evaluations, because they block the scheduler.
const UNITS: i64 = 2_000_000;
/// Combined size limit for all distinct expressions.
const TEXT_BYTES_MAX: usize = 32 * 1024;
/// Maximum number of domains that an expression references but the device lacks.
const MISSING_DOMAINS_MAX: usize = 8;

/// Evaluates selectors for one scheduling decision. Each expression is compiled once, and all share one budget.
pub struct DeviceSelectors {
    programs: HashMap<String, Program>,
    scope: Scope<'static>,
}

impl Default for DeviceSelectors {
    fn default() -> Self {
        DeviceSelectors { programs: HashMap::new(), scope: Scope::new(UNITS) }
    }
}

impl DeviceSelectors {
    /// Whether the expression matches a device, given in its ResourceSlice form.
    ///
    /// # Errors
    /// Fails if the expression does not compile, fails at runtime, exceeds the budget or does not return a bool.
    pub fn matches(&mut self, expression: &str, driver: &str, device: &Value) -> Result<bool, SelectorError> {
        if !self.programs.contains_key(expression) {
            if self.programs.keys().map(String::len).sum::<usize>() > TEXT_BYTES_MAX {
                return Err(format!("the selectors of one pod must not exceed {TEXT_BYTES_MAX} bytes in total").into());
            }
            let program =
                Program::compile(expression, &["device"]).map_err(|error| format!("CEL compile error: {error}"))?;
            self.programs.insert(expression.into(), program);
        }

        let mut missing = Vec::new();
        loop {
            self.scope.set("device", device_value(driver, device, &missing));
            let error = match self.programs[expression].try_evaluate(&self.scope, |value| Ok(to_eval_result(value))) {
                Ok(EvalResult::Bool(matches)) => return Ok(matches),
                Ok(_) => RunError::Other("the result is not a bool".into()),
                Err(error) => error,
            };
            // An unknown domain must act as an empty map, but the interpreter's maps have no defaults, so add it and
            // retry. A key that is still missing was not a domain.
            match error {
                RunError::NoSuchKey(key) if !missing.contains(&key) && missing.len() < MISSING_DOMAINS_MAX => {
                    missing.push(key)
                }
                error => return Err(format!("CEL runtime error: {error}").into()),
            }
        }
    }
}

/// Whether a device's version attribute is a semantic version.
pub(crate) fn is_version(text: &str) -> bool {
    version(text).is_some()
}

fn map<'a>(members: impl IntoIterator<Item = (&'a str, BoxedVal)>) -> BoxedVal {
    let members = members.into_iter().map(|(name, value)| (CelMapKey::from(name.to_owned()), value));
    Box::new(CelMap::from(members.collect::<HashMap<_, _>>()))
}

fn device_value(driver: &str, device: &Value, empty_domains: &[String]) -> BoxedVal {
    let by_domain = |entries: &Value, read: fn(&Value) -> Option<BoxedVal>| {
        let mut domains: HashMap<_, _> = empty_domains.iter().map(|domain| (domain.as_str(), Vec::new())).collect();
        for (name, value) in entries.as_object().into_iter().flatten() {
            let (domain, name) = name.split_once('/').unwrap_or((driver, name));
            domains.entry(domain).or_default().extend(read(value).map(|value| (name, value)));
        }
        map(domains.into_iter().map(|(domain, members)| (domain, map(members))))
    };

    map([
        ("driver", from_json(&driver.into(), &Untyped)),
        ("allowMultipleAllocations", from_json(&(device["allowMultipleAllocations"] == true).into(), &Untyped)),
        ("attributes", by_domain(&device["attributes"], attribute)),
        ("capacity", by_domain(&device["capacity"], |capacity| amount(&capacity["value"]))),
    ])
}

fn attribute(value: &Value) -> Option<BoxedVal> {
    match value["version"].as_str() {
        Some(text) => version(text),
        None => Some(from_json(value.as_object()?.values().next()?, &Untyped)),
    }
}
