//! Converts a service's `build` section to the arguments of `skiff build`.

use crate::fields::Fields;
use crate::output::{Build, Context};
use crate::unsupported;
use std::path::PathBuf;

/// `arguments` and `labels` are the section's `args` and `labels`, with their variables resolved.
pub fn convert(
    context: &mut Context<'_>,
    mut fields: Fields,
    image: String,
    arguments: &[(String, String)],
    labels: &[(String, String)],
) -> anyhow::Result<Build> {
    let dir = fields.text("context")?.map_or_else(|| context.project.dir.clone(), PathBuf::from);

    let mut flags = Vec::new();
    if let Some(file) = fields.text("dockerfile")? {
        // Only a URL is still relative, and its Dockerfile is in the repository.
        let path = if dir.is_relative() { file.into() } else { dir.join(file) };
        flags.push(format!("--file={}", path.display()));
    }
    flags.extend(fields.text("target")?.map(|stage| format!("--target={stage}")));
    for (pairs, flag) in [(arguments, "build-arg"), (labels, "label")] {
        flags.extend(pairs.iter().map(|(name, value)| format!("--{flag}={name}={value}")));
    }
    for (key, flag) in [("no_cache", "--no-cache"), ("pull", "--pull")] {
        flags.extend(fields.is_set(key)?.then(|| flag.to_owned()));
    }

    let mut environment = Vec::new();
    for mut secret in fields.mappings("secrets")? {
        let name = secret.required("source")?;
        let mut definition = context.definition("secrets", &name, &secret.path)?;
        let source = match definition.text("environment")? {
            Some(variable) => {
                let value = context.project.variables.values.get(&variable);
                environment.extend(value.map(|value| (variable.clone(), value.clone())));
                format!("env={variable}")
            }
            None => match context.project.stored.secrets.get(&name).map(|content| str::from_utf8(content)) {
                Some(Ok(text)) if !text.contains('\0') => {
                    let variable = format!("SKIFF_BUILD_SECRET_{}", environment.len());
                    environment.push((variable.clone(), text.to_owned()));
                    format!("env={variable}")
                }
                _ => format!("src={}", definition.required("file")?),
            },
        };
        flags.push(format!("--secret=id={},{source}", secret.text("target")?.unwrap_or(name)));
        unsupported::report(context, secret)?;
    }

    unsupported::report(context, fields)?;
    Ok(Build { image, context: dir, flags, environment })
}
