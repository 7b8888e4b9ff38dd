//! A Compose file, from its text to its manifests. Text after a line `#env` is the `.env` file.
//!
//! A file can name any path to read, so it is converted under `chroot`. That needs root.

#![no_main]

use libfuzzer_sys::fuzz_target;
use nix::sched::{CloneFlags, unshare};
use skiff_compose::{Settings, Source, convert};
use std::fs;
use std::path::Path;

fuzz_target!(|input: &str| {
    let root = tempfile::tempdir().unwrap();
    // Only this thread changes its root, so that libFuzzer still finds its corpus.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(8 << 20);
        thread.spawn_scoped(scope, || convert_in(root.path(), input)).unwrap().join().unwrap();
    });
});

fn convert_in(root: &Path, input: &str) {
    unshare(CloneFlags::CLONE_FS).unwrap();
    std::os::unix::fs::chroot(root).expect("this target needs root");
    fs::create_dir("/shop").unwrap();
    std::env::set_current_dir("/shop").unwrap();

    let (file, variables) = input.split_once("\n#env\n").unwrap_or((input, ""));
    fs::write("compose.yaml", file).unwrap();
    fs::write(".env", variables).unwrap();

    let source = Source { working_dir: "/shop".into(), ..Source::default() };
    let Ok(project) = source.load() else { return };
    let settings = Settings {
        namespace: "shop".into(),
        volume_size: "1Gi".into(),
        own_node: Some("n".into()),
        ..Settings::default()
    };
    std::hint::black_box((project.to_file(), convert(&project, &settings).ok()));
}
