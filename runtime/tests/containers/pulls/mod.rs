//! Image pull tests against local registries that use private CAs, deny access, drop connections or serve wrong
//! content.

mod hosts;
mod peers;
mod plugins;
mod requests;
mod server;
mod tokens;
mod transfers;

use super::fixture::{Test, ensure_that};
use libtest_mimic::Failed;
use skiff_runtime::image::Credentials;
use skiff_runtime::{ImageRecord, ImageStore};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

pub const TESTS: &[Test] = &[
    ("pulls::trusts_custom_ca_per_registry", hosts::trusts_custom_ca_per_registry),
    ("pulls::self_signed_certificates", hosts::self_signed_certificates),
    ("pulls::mirrors_come_first", hosts::mirrors_come_first),
    ("pulls::errors_give_next_step", hosts::errors_give_next_step),
    ("pulls::passwords_stay_with_their_registry", hosts::passwords_stay_with_their_registry),
    ("pulls::a_redirects_token_server_gets_no_password", hosts::a_redirects_token_server_gets_no_password),
    ("pulls::a_domain_may_redirect_to_a_registry_with_tokens", tokens::a_domain_may_redirect_to_a_registry_with_tokens),
    ("pulls::a_push_outlasts_its_tokens", tokens::a_push_outlasts_its_tokens),
    ("pulls::a_push_falls_back_to_chunks", tokens::a_push_falls_back_to_chunks),
    ("pulls::an_index_has_an_image_for_each_platform", hosts::an_index_has_an_image_for_each_platform),
    ("pulls::a_cached_image_needs_only_head_requests", requests::a_cached_image_needs_only_head_requests),
    ("pulls::a_rate_limited_request_is_retried", requests::a_rate_limited_request_is_retried),
    ("pulls::a_digest_gives_no_access_to_a_private_image", requests::a_digest_gives_no_access_to_a_private_image),
    ("pulls::a_reference_has_the_digest_of_its_tag", requests::a_reference_has_the_digest_of_its_tag),
    ("pulls::an_identity_token_is_exchanged", requests::an_identity_token_is_exchanged),
    ("pulls::peers_come_first", peers::peers_come_first),
    ("pulls::verifies_layers_from_peers", peers::verifies_layers_from_peers),
    ("pulls::private_layers_are_not_shared", peers::private_layers_are_not_shared),
    ("pulls::shared_layer_leaks_no_host_files", peers::shared_layer_leaks_no_host_files),
    ("pulls::resumes_interrupted_downloads", transfers::resumes_interrupted_downloads),
    ("pulls::unpacks_layers_during_download", transfers::unpacks_layers_during_download),
    ("pulls::hostile_layers_leave_nothing", transfers::hostile_layers_leave_nothing),
    ("pulls::the_disk_is_not_filled", transfers::the_disk_is_not_filled),
    ("pulls::plugins_provide_credentials", plugins::plugins_provide_credentials),
    ("pulls::plugins_that_fail_are_named", plugins::plugins_that_fail_are_named),
    ("pulls::node_stores_each_layer_once", transfers::node_stores_each_layer_once),
];

/// An empty image store in a temporary directory.
struct TestStore {
    store: ImageStore,
    dir: PathBuf,
}

impl TestStore {
    fn new() -> Result<TestStore, Failed> {
        static NUMBER: AtomicUsize = AtomicUsize::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        // Use tmpfs, because a pull syncs all pending writes on its filesystem.
        let dir = Path::new("/dev/shm").join(format!("skiff-pulls-{}-{number}", std::process::id()));
        let store = ImageStore::open(&dir, &[])?;
        store.trust(dir.join("registries"));
        Ok(TestStore { store, dir })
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

impl Drop for TestStore {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// Runs a future and waits for the threads that it spawned.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

fn fails<T>(result: skiff_runtime::Result<T>, expected: &str) -> Result<(), Failed> {
    let message = result.err().map(|error| error.to_string());
    ensure_that(&format!("{message:?} says {expected:?}"), message.is_some_and(|message| message.contains(expected)))
}

/// Lists the entries exactly `depth` levels below a directory.
fn entries_at_depth(dir: &Path, depth: usize) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.flat_map(|path| if depth == 1 { vec![path] } else { entries_at_depth(&path, depth - 1) }).collect()
}
