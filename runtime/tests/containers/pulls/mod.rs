//! Pulls from registries on 127.0.0.1 that have certificates of their own, refuse, break off, and lie.

mod hosts;
mod peers;
mod plugins;
mod requests;
mod server;
mod transfers;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use libtest_mimic::Failed;
use skiff_runtime::image::Credentials;
use skiff_runtime::{ImageRecord, ImageStore};

use super::fixture::{Test, holds};

pub const TESTS: &[Test] = &[
    ("pulls::authorities_of_ones_own", hosts::authorities_of_ones_own),
    ("pulls::certificates_that_sign_themselves", hosts::certificates_that_sign_themselves),
    ("pulls::mirrors_come_first", hosts::mirrors_come_first),
    ("pulls::refusals_say_what_to_do", hosts::refusals_say_what_to_do),
    ("pulls::passwords_stay_with_their_registry", hosts::passwords_stay_with_their_registry),
    ("pulls::only_the_registry_says_where_tokens_are", hosts::only_the_registry_says_where_tokens_are),
    ("pulls::an_index_has_an_image_for_each_platform", hosts::an_index_has_an_image_for_each_platform),
    ("pulls::a_cached_image_needs_only_head_requests", requests::a_cached_image_needs_only_head_requests),
    ("pulls::a_rate_limited_request_is_retried", requests::a_rate_limited_request_is_retried),
    ("pulls::a_digest_gives_no_access_to_a_private_image", requests::a_digest_gives_no_access_to_a_private_image),
    ("pulls::an_identity_token_is_exchanged", requests::an_identity_token_is_exchanged),
    ("pulls::peers_come_first", peers::peers_come_first),
    ("pulls::a_peer_is_not_believed", peers::a_peer_is_not_believed),
    ("pulls::what_took_a_password_is_not_passed_on", peers::what_took_a_password_is_not_passed_on),
    ("pulls::a_layer_gives_nothing_of_its_node_away", peers::a_layer_gives_nothing_of_its_node_away),
    ("pulls::broken_downloads_go_on", transfers::broken_downloads_go_on),
    ("pulls::layers_are_unpacked_while_others_come", transfers::layers_are_unpacked_while_others_come),
    ("pulls::hostile_layers_leave_nothing", transfers::hostile_layers_leave_nothing),
    ("pulls::the_disk_is_not_filled", transfers::the_disk_is_not_filled),
    ("pulls::plugins_know_passwords", plugins::plugins_know_passwords),
    ("pulls::plugins_that_fail_are_named", plugins::plugins_that_fail_are_named),
    ("pulls::a_node_keeps_layers_once", transfers::a_node_keeps_layers_once),
];

/// An empty store in a directory that goes with it.
struct Machine {
    store: ImageStore,
    dir: PathBuf,
}

impl Machine {
    fn new() -> Result<Machine, Failed> {
        static NUMBER: AtomicUsize = AtomicUsize::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        // In memory: a pull waits for all that anybody has written to its disk.
        let dir = Path::new("/dev/shm").join(format!("skiff-pulls-{}-{number}", std::process::id()));
        let store = ImageStore::open(&dir, &[])?;
        store.trust(dir.join("registries"));
        Ok(Machine { store, dir })
    }

    fn write(&self, name: &str, text: &str) -> Result<PathBuf, Failed> {
        let path = self.dir.join(name);
        std::fs::create_dir_all(path.parent().ok_or("no folder")?)?;
        std::fs::write(&path, text)?;
        Ok(path)
    }

    fn pull(&self, image: &str, password: Option<&str>) -> skiff_runtime::Result<ImageRecord> {
        let credentials = password.map(|password| Credentials { username: "user".into(), password: password.into() });
        block_on(self.store.pull(image, credentials.as_ref()))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// Returns when the threads that the work began have ended too.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

fn fails<T>(result: skiff_runtime::Result<T>, words: &str) -> Result<(), Failed> {
    let said = result.err().map(|error| error.to_string());
    holds(&format!("{said:?} says {words:?}"), said.is_some_and(|said| said.contains(words)))
}

/// What lies so many levels below a directory.
fn below(dir: &Path, depth: usize) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if depth == 1 { vec![path] } else { below(&path, depth - 1) }).collect()
}
