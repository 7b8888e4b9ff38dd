//! What a device looks like to the selectors of claims and classes. Source: Kubernetes API reference, `CELDeviceSelector`.

use super::library::{amount, version};
use super::{Boxed, Free, Program, Said, Scope, of_json};
use cel::common::types::{CelMap, CelMapKey};
use serde_json::Value;
use std::collections::HashMap;

skiff_types::message_error! {
    /// A device selector whose evaluation failed.
    SelectorError
}

/// For all questions together: the scheduler decides nothing else meanwhile.
const UNITS: i64 = 2_000_000;
/// Of all different expressions together.
const TEXT_BYTES_MAX: usize = 32 * 1024;
/// Domains that an expression asks for and a device lacks.
const LACKING_MAX: usize = 8;

/// The questions of one decision: each expression is read once, and all pay out of one budget.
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
    /// Whether an expression holds of a device, which is as its driver's slice has it.
    ///
    /// # Errors
    /// The expression cannot be read, fails, costs too much, or says neither yes nor no.
    pub fn holds(&mut self, expression: &str, driver: &str, device: &Value) -> Result<bool, SelectorError> {
        if !self.programs.contains_key(expression) {
            if self.programs.keys().map(String::len).sum::<usize>() > TEXT_BYTES_MAX {
                return Err(format!("the selectors of one pod may have {TEXT_BYTES_MAX} bytes together").into());
            }
            let program =
                Program::compile(expression, &["device"]).map_err(|why| format!("CEL compile error: {why}"))?;
            self.programs.insert(expression.into(), program);
        }
        let mut lacking = Vec::new();
        loop {
            self.scope.set("device", shown(driver, device, &lacking));
            let why = match self.programs[expression].run(&self.scope) {
                Ok(Said::Bool(holds)) => return Ok(holds),
                Ok(_) => "the result is no bool".into(),
                Err(why) => why,
            };
            // An unknown domain is an empty one, and the interpreter's maps have no defaults. A key that is missed again was no domain.
            match why.strip_prefix("no such key: ").map(String::from) {
                Some(key) if !lacking.contains(&key) && lacking.len() < LACKING_MAX => lacking.push(key),
                _ => return Err(format!("CEL runtime error: {why}").into()),
            }
        }
    }
}

/// Whether a device's version attribute is a semantic version.
pub(crate) fn is_version(text: &str) -> bool {
    version(text).is_some()
}

fn map<'a>(members: impl IntoIterator<Item = (&'a str, Boxed)>) -> Boxed {
    let members = members.into_iter().map(|(name, value)| (CelMapKey::from(name.to_owned()), value));
    Box::new(CelMap::from(members.collect::<HashMap<_, _>>()))
}

fn shown(driver: &str, device: &Value, empty_domains: &[String]) -> Boxed {
    let by_domain = |all: &Value, read: fn(&Value) -> Option<Boxed>| {
        let mut domains: HashMap<_, _> = empty_domains.iter().map(|domain| (domain.as_str(), Vec::new())).collect();
        for (name, value) in all.as_object().into_iter().flatten() {
            let (domain, name) = name.split_once('/').unwrap_or((driver, name));
            domains.entry(domain).or_default().extend(read(value).map(|value| (name, value)));
        }
        map(domains.into_iter().map(|(domain, members)| (domain, map(members))))
    };
    map([
        ("driver", of_json(&driver.into(), &Free)),
        ("allowMultipleAllocations", of_json(&(device["allowMultipleAllocations"] == true).into(), &Free)),
        ("attributes", by_domain(&device["attributes"], attribute)),
        ("capacity", by_domain(&device["capacity"], |one| amount(&one["value"]))),
    ])
}

fn attribute(one: &Value) -> Option<Boxed> {
    match one["version"].as_str() {
        Some(text) => version(text),
        None => Some(of_json(one.as_object()?.values().next()?, &Free)),
    }
}
