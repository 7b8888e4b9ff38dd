//! Passwords from credential providers: the plugin is the shell, with a script as its argument.

use std::path::Path;

use libtest_mimic::Failed;
use serde_json::{Value, json};
use skiff_runtime::image::{ImageName, Providers};

use super::server::{Image, Server, challenge};
use super::{Machine, fails};
use crate::fixture::{equal, holds};

const VERSION: &str = "credentialprovider.kubelet.k8s.io/v1";

fn private() -> Server {
    Server::plain(|request| challenge(request).unwrap_or_else(|| Image::small().answer(request)))
}

/// A machine whose plugin for this registry runs a script. Of the passwords in `$ANSWER`, the second is right.
fn machine(server: &Server, good_for: &str, script: &str) -> Result<Machine, Failed> {
    let (machine, host) = (Machine::new()?, &server.host);
    let user = |password: &str| json!({"username": "user", "password": password});
    let answer = json!({"apiVersion": VERSION, "kind": "CredentialProviderResponse", "cacheKeyType": "Registry",
        "auth": {format!("{host}/web"): user("old"), host: user("right")}});
    let provider = json!({"name": "sh", "apiVersion": VERSION, "matchImages": [host], "defaultCacheDuration": good_for,
        "args": ["-c", script], "env": [{"name": "ANSWER", "value": answer.to_string()}, {"name": "DIR", "value": machine.dir}]});
    let config =
        json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [provider]});
    machine.write("providers/one.json", &config.to_string())?;
    machine.store.sign_in_by(Providers::load(&machine.dir.join("providers"), Path::new("/bin"))?);
    Ok(machine)
}

pub fn plugins_know_passwords() -> Result<(), Failed> {
    let (server, other) = (private(), private());
    for (good_for, runs) in [("1h", 1), ("0s", 2)] {
        let machine = machine(&server, good_for, r#"cat >> "$DIR/asked"; echo "$ANSWER""#)?;
        let record = machine.pull(&server.name(), None)?;
        holds("it is every pod's", record.open_to(&ImageName::parse(&server.name())?, &[]))?;
        machine.pull(&format!("{}/db:1", server.host), None)?;
        fails(machine.pull(&other.name(), None), "imagePullSecrets")?;
        let asked = std::fs::read_to_string(machine.dir.join("asked"))?;
        let asked = asked.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
        equal(asked.len(), runs)?;
        let image = format!("{}/web", server.host);
        equal(&asked[0], &json!({"apiVersion": VERSION, "kind": "CredentialProviderRequest", "image": image}))?;
        fails(Providers::load(&machine.dir.join("providers/one.json"), &machine.dir), "there is no program")?;
    }
    Ok(())
}

pub fn plugins_that_fail_are_named() -> Result<(), Failed> {
    let (server, public) = (private(), Image::small().serve());
    let check = |script: &str, words: &str| {
        let pulled = machine(&server, "1h", script)?.pull(&server.name(), None);
        holds("nothing that it wrote is told", !format!("{pulled:?}").contains("hush"))?;
        fails(pulled, &format!("the credential provider sh: {words}"))
    };
    check("echo hush >&2; exit 3", "it ended with exit status: 3")?;
    check(r#"echo '"hush"'"#, "its answer is no")?;
    check("exec yes hush", "it writes more than")?;
    Ok(machine(&public, "1h", "exit 1")?.pull(&public.name(), None).map(drop)?)
}
