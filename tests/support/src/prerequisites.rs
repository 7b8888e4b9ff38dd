//! Fails a test that lacks root, a program or data, with a message that names what is missing.
//!
//! Such a test is marked as ignored, so it runs only on request. It must not pass then without having checked anything.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

/// Panics unless the process runs as root.
#[track_caller]
pub fn require_root() {
    let process = std::fs::metadata("/proc/self").expect("reading /proc/self");
    assert!(process.uid() == 0, "this test needs root; run it with tests/run");
}

/// Returns the path of a program, given as a path or as a name in `PATH`. Panics if it is missing.
#[track_caller]
pub fn require_program(name: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.is_file());

    found.unwrap_or_else(|| panic!("this test needs the program {name}; run it with tests/run"))
}

/// Returns the value of an environment variable. Panics if it is unset or empty.
#[track_caller]
pub fn require_variable(name: &str) -> String {
    let value = std::env::var(name).unwrap_or_default();
    assert!(!value.is_empty(), "this test needs the variable {name}; see CONTRIBUTING.md");

    value
}

/// Returns the directory that an environment variable names. Panics if there is none.
#[track_caller]
pub fn require_dir(variable: &str) -> PathBuf {
    let dir = PathBuf::from(require_variable(variable));
    assert!(dir.is_dir(), "this test needs {variable} to name a directory, and {} is none", dir.display());

    dir
}
