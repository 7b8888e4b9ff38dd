//! Points from what Docker's users type in a project's folder to the command of `skiff compose` that they mean.

use std::ffi::OsString;
use std::path::Path;

/// Commands of `skiff compose` that Skiff itself lacks, or has with another meaning.
pub const COMPOSE_VERBS: [&str; 16] = [
    "down", "exec", "images", "kill", "logs", "ls", "port", "ps", "pull", "restart", "rm", "rollback", "start",
    "stats", "stop", "up",
];

/// Whether the working directory has a Compose file.
pub fn is_in_project() -> bool {
    skiff_compose::DEFAULT_FILES.iter().any(|name| Path::new(name).is_file())
}

/// The hint for a command line in a project's folder. Whoever names a namespace means the Kubernetes-style command.
pub fn hint(arguments: &[OsString]) -> Option<String> {
    let words: Vec<_> = arguments.iter().skip(1).map(|word| word.to_string_lossy()).collect();
    let verb = words.first().filter(|verb| COMPOSE_VERBS.contains(&verb.as_ref()))?;

    let mut own_words = words.iter().take_while(|word| *word != "--");
    let names_namespace = own_words.any(|word| word.starts_with("-n") || word.starts_with("--namespace"));

    (!names_namespace).then(|| format!("hint: for the Compose project in this folder, run `skiff compose {verb}`"))
}
