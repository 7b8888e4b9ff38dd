//! A link with which `sudo skiff` works where sudo's `secure_path` lacks `/usr/local/bin`, as on RHEL.

use skiff_operations::service::layout::BINARY;
use std::fs;
use std::path::Path;

/// It is not in `/usr/bin`, which has the binary of a package.
pub const LINK: &str = "/usr/sbin/skiff";

/// Whether sudo needs the link, and no file has its place.
pub fn is_missing() -> bool {
    let is_free = !Path::new("/usr/sbin").is_symlink() && fs::symlink_metadata(LINK).is_err();
    is_free && fs::read_to_string("/etc/sudoers").is_ok_and(|sudoers| hides_binary(&sudoers))
}

pub fn is_installed() -> bool {
    fs::read_link(LINK).is_ok_and(|target| target == Path::new(BINARY))
}

/// The service does not need the link, so a read-only `/usr` is only a warning.
pub fn create() {
    if let Err(error) = std::os::unix::fs::symlink(BINARY, LINK) {
        eprintln!("warning: cannot create {LINK}, so sudo needs the full path {BINARY}: {error}");
    }
}

fn hides_binary(sudoers: &str) -> bool {
    let last_path = sudoers
        .lines()
        .rev()
        .find_map(|line| line.trim_start().strip_prefix("Defaults")?.trim_start().strip_prefix("secure_path"));
    last_path.is_some_and(|path| !path.contains("/usr/local/bin"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_secure_path_without_the_binary_needs_the_link() {
        for (sudoers, expected) in [
            ("Defaults    secure_path = /sbin:/bin:/usr/sbin:/usr/bin", true),
            ("Defaults\tsecure_path=\"/usr/local/sbin:/usr/local/bin:/usr/sbin\"", false),
            ("Defaults secure_path=/usr/sbin\nDefaults secure_path=/usr/local/bin", false),
            ("# Defaults secure_path=/usr/sbin\nDefaults env_reset", false),
        ] {
            assert_eq!(hides_binary(sudoers), expected, "{sudoers}");
        }
    }
}
