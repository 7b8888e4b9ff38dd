//! Adds a cluster's context to a user's `~/.kube/config`, and removes it again.

use anyhow::{Context as _, ensure};
use nix::unistd::{Gid, Uid, User};
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_client::MergedKubeconfig;
use skiff_json::{Value, json};
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// Each list of a kubeconfig, and the field with an entry's content.
pub const LISTS: [(&str, &str); 3] = [("clusters", "cluster"), ("users", "user"), ("contexts", "context")];

/// The kubeconfig of the user who ran this command, also through sudo.
pub fn of_invoking_user() -> anyhow::Result<MergedKubeconfig> {
    let sudo = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok()).map(Uid::from_raw);
    let uid = sudo.unwrap_or_else(Uid::current);
    let user = User::from_uid(uid).ok().flatten();
    let own_home = std::env::var_os("HOME").filter(|home| uid == Uid::current() && !home.is_empty()).map(PathBuf::from);
    let home = own_home.or(user.as_ref().map(|user| user.dir.clone()));
    let home = home.with_context(|| format!("the user {uid} has no home directory for a kubeconfig"))?;
    let gid = user.map_or_else(Gid::current, |user| user.gid).as_raw();
    let path = std::path::absolute(home.join(".kube/config"))?;
    Ok(MergedKubeconfig { path, uid: uid.as_raw(), gid, previous_context: String::new() })
}

/// Reads and parses the file. One that does not exist has no entries.
pub fn load(file: &MergedKubeconfig) -> anyhow::Result<Value> {
    as_owner(file, || read(&file.path))
}

/// Copies the entries of the kubeconfig `source_path` under `name`. The context is selected if it is new, or with
/// `select`.
pub fn add(file: &mut MergedKubeconfig, name: &str, source_path: &Path, select: bool) -> anyhow::Result<()> {
    let source = read(source_path)?;
    let previous = edit(file, |config| insert(config, name, &source, select))?;
    file.previous_context = previous.unwrap_or(file.previous_context.clone());
    Ok(())
}

pub fn remove(file: &MergedKubeconfig, name: &str) -> anyhow::Result<()> {
    if file.path.exists() { edit(file, |config| delete(config, name, &file.previous_context)) } else { Ok(()) }
}

pub fn find<'c>(config: &'c Value, list: &str, name: &str) -> Option<&'c Value> {
    config[list].as_array()?.iter().find(|entry| entry["name"] == name)
}

/// Returns the context that is no longer the current one.
pub fn insert(config: &mut Value, name: &str, source: &Value, select: bool) -> Option<String> {
    let existing = find(config, "contexts", name).map(|entry| entry["context"].clone());
    let should_select = select || existing.is_none();
    // The user may have set a namespace in the context.
    let context = existing.unwrap_or(json!({"cluster": name, "user": name}));

    let contents = [&source["clusters"][0]["cluster"], &source["users"][0]["user"], &context];
    for ((list, field), content) in LISTS.into_iter().zip(contents) {
        let mut entries = config[list].as_array().cloned().unwrap_or_default();
        let entry = json!({"name": name, field: content});
        match entries.iter().position(|entry| entry["name"] == name) {
            Some(index) => entries[index] = entry,
            None => entries.push(entry),
        }
        config[list] = entries.into();
    }

    let previous = config["current-context"].as_str().unwrap_or_default().to_owned();
    if !should_select || previous == name {
        return None;
    }
    config["current-context"] = name.into();
    Some(previous)
}

fn delete(config: &mut Value, name: &str, previous: &str) {
    for (list, _) in LISTS {
        if let Some(entries) = config.get_mut(list).and_then(Value::as_array_mut) {
            entries.retain(|entry| entry["name"] != name);
        }
    }
    if config["current-context"] == name {
        config["current-context"] = find(config, "contexts", previous).map_or("", |_| previous).into();
    }
}

fn read(path: &Path) -> anyhow::Result<Value> {
    match skiff_base::text::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => parse(""),
        text => parse(&text?),
    }
}

fn parse(text: &str) -> anyhow::Result<Value> {
    const ADVICE: &str = "it is not a valid kubeconfig; fix it or move it away";
    // The rest of the error quotes the file, which holds credentials.
    let config: Option<Value> = skiff_objects::yaml::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|error| anyhow::anyhow!("{ADVICE} ({})", crate::service::config_file::first_line(&error)))?;
    let config = config.unwrap_or(json!({"apiVersion": "v1", "kind": "Config"}));
    ensure!(
        config.is_object() && LISTS.iter().all(|(list, _)| config[list].is_array() || config[list].is_null()),
        ADVICE
    );
    Ok(config)
}

/// Changes the file atomically. The new content is written to `config.lock`, which is also kubectl's lock.
pub fn edit<T: Send>(file: &MergedKubeconfig, change: impl FnOnce(&mut Value) -> T + Send) -> anyhow::Result<T> {
    as_owner(file, || {
        let path = file.path.canonicalize().unwrap_or(file.path.clone());
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(&path))?;

        let lock = path.with_added_extension("lock");
        let lock_file = File::options().write(true).create_new(true).mode(0o600).open(&lock);
        let mut lock_file = lock_file
            .with_context(|| format!("creating {}; if it exists and no kubectl runs, delete it", lock.display()))?;

        let write = || {
            let original = read(&path)?;
            let mut config = original.clone();
            let result = change(&mut config);
            if config == original {
                return anyhow::Ok((result, false));
            }

            let text = serde_yaml::to_string(&config)?;
            ensure!(parse(&text)? == config, "it has a value that would change when it is written");
            lock_file.write_all(text.as_bytes())?;
            AtomicFile::new(&path, Durability::OldOrNew).via(lock.clone()).commit(&lock_file)?;
            Ok((result, true))
        };

        let outcome = write();
        if !matches!(outcome, Ok((_, true))) {
            fs::remove_file(&lock)?;
        }
        Ok(outcome?.0)
    })
}

/// Runs `work` on a thread with the owner's file permissions. New files then belong to the owner, and a symbolic link
/// cannot direct root's write elsewhere.
fn as_owner<T: Send>(file: &MergedKubeconfig, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
    let work = || {
        use_permissions_of(file)?;
        work()
    };
    let outcome = std::thread::scope(|scope| scope.spawn(work).join());
    let outcome = outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    outcome.with_context(|| format!("cannot update {} as the user {}", file.path.display(), file.uid))
}

#[cfg(target_os = "linux")]
fn use_permissions_of(file: &MergedKubeconfig) -> anyhow::Result<()> {
    nix::unistd::setfsgid(file.gid.into());
    nix::unistd::setfsuid(file.uid.into());
    Ok(())
}

/// Only Linux can change the permissions of one thread.
#[cfg(not(target_os = "linux"))]
fn use_permissions_of(file: &MergedKubeconfig) -> anyhow::Result<()> {
    anyhow::ensure!(Uid::effective().as_raw() == file.uid, "run this command without sudo");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_restores_the_other_entries_and_the_current_context() {
        let text = "\u{feff}clusters: [{name: work}]\r\nusers: []\r\ncontexts: [{name: work}]\r\ncurrent-context: work\r\nx: 1\r\n";
        let own = json!({"clusters": [{"cluster": {"server": "a"}}], "users": [{"user": {"token": "t"}}]});
        let mut config = parse(text).unwrap();
        assert_eq!(insert(&mut config, "local", &own, false).as_deref(), Some("work"));

        config["contexts"][1]["context"]["namespace"] = "mine".into();
        let before = config.clone();
        assert_eq!(insert(&mut config, "local", &own, true), None);
        assert_eq!(config, before);

        delete(&mut config, "local", "work");
        assert_eq!(config, parse(text).unwrap());
    }

    #[test]
    fn other_yaml_is_not_a_kubeconfig() {
        for text in ["text", "[a]", "clusters: a", "token: secret\nusers: ["] {
            assert!(!parse(text).unwrap_err().to_string().contains("secret"), "{text}");
        }
    }
}
