//! Decides whether a reboot would start a newer kernel, which many distributions record nowhere.
//!
//! Only a kernel that was installed since the boot counts. The machine has had its chance to start any other, and would
//! be rebooted for it every night.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// With any digits, these name a distribution's release or build, and no flavour.
const BUILD_TAGS: [&str; 8] = ["deb", "bpo", "el", "fc", "rpt", "rpi", "arch", "rc"];

/// A name such as `6.1.0-18-cloud-amd64`.
#[derive(Default)]
struct Release<'a> {
    version: Vec<u64>,
    flavour: Vec<&'a str>,
}

fn parse(name: &str) -> Release<'_> {
    let mut release = Release::default();
    for part in name.split(['.', '-', '+', '~']).filter(|part| !part.is_empty()) {
        // Without a number, `rpi` starts a flavour, as in `rpi-2712`.
        let is_tag = part != "rpi" && BUILD_TAGS.contains(&part.trim_end_matches(|c: char| !c.is_ascii_alphabetic()));
        if is_tag || part.parse::<u64>().is_ok() && release.flavour.is_empty() {
            let numbers = part.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse::<u64>().ok());
            // The zero sorts `427.el9` before `427.2.1.el9`.
            release.version.extend(is_tag.then_some(0).into_iter().chain(numbers));
        } else {
            release.flavour.push(part);
        }
    }
    release
}

fn is_upgrade(running: &str, installed: &str) -> bool {
    let [running, installed] = [running, installed].map(parse);
    installed.flavour == running.flavour && installed.version > running.version
}

/// The kernels, and when each was installed. On a Raspberry Pi or Arch, only the modules may carry the version.
fn installed(root: &Path) -> Vec<(String, SystemTime)> {
    let list = |dir: &str| std::fs::read_dir(root.join(dir)).into_iter().flatten().flatten();
    let images = list("boot")
        .filter_map(|entry| Some((entry.file_name().to_str()?.strip_prefix("vmlinuz-")?.to_owned(), entry.path())));
    let modules = list("lib/modules")
        .filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path().join("kernel"))));

    // A package keeps the modification time of its build.
    let changed_at =
        |file: std::fs::Metadata| UNIX_EPOCH + Duration::new(file.ctime().max(0) as u64, file.ctime_nsec() as u32);
    images.chain(modules).filter_map(|(name, path)| Some((name, changed_at(path.metadata().ok()?)))).collect()
}

pub(super) fn has_newer(root: &Path, running: &str, booted_at: SystemTime) -> bool {
    let kernels = installed(root);
    let runs_hosts_kernel =
        root.join("run/systemd/container").exists() && kernels.iter().all(|(name, _)| name != running);

    !runs_hosts_kernel
        && kernels.iter().any(|(name, installed_at)| *installed_at > booted_at && is_upgrade(running, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn an_upgrade_is_a_later_version_of_the_same_flavour() {
        for (running, installed, expected) in [
            ("6.1.0-9-amd64", "6.1.0-18-amd64", true),
            ("6.1.0-9-amd64", "6.1.0-9-amd64", false),
            ("6.1.0-9-amd64", "6.1.0-18-rt-amd64", false),
            ("6.1.0-9-amd64", "6.1.0-18-amd64.dpkg-new", false),
            ("6.1.0-9-cloud-amd64", "6.12.38+deb13-cloud-amd64", true),
            ("6.12.43+deb13-amd64", "6.12.43+deb13+1-amd64", true),
            ("5.14.0-427.el9.x86_64", "5.14.0-427.2.1.el9_4.x86_64", true),
            ("5.14.0-427.el9.x86_64", "5.14.0-503.el9.x86_64+debug", false),
            ("5.14.0-427.el9.x86_64", "0-rescue-9f8e7d6c", false),
            ("6.1.0-rpi7-rpi-v8", "6.1.0-rpi8-rpi-v8", true),
            ("6.1.0-rpi7-rpi-2712", "6.6.31+rpt-rpi-2712", true),
            ("6.6.31+rpt-rpi-v8", "6.6.51+rpt-rpi-2712", false),
            ("5.15.84-v7l+", "6.1.21-v7l+", true),
            ("6.1.21-v7l+", "6.1.21-v8+", false),
        ] {
            assert_eq!(is_upgrade(running, installed), expected, "{running} to {installed}");
            assert!(!is_upgrade(installed, running), "{installed} to {running}");
        }
    }

    #[test]
    fn a_kernel_counts_once_and_not_in_a_container() {
        let temp = skiff_test_support::temp_dir("kernel");
        let root = temp.path();
        fs::create_dir_all(root.join("lib/modules/6.2-v8")).unwrap();
        assert!(!has_newer(root, "6.1-v8", UNIX_EPOCH), "the remains of a removed kernel");

        fs::create_dir(root.join("lib/modules/6.2-v8/kernel")).unwrap();
        assert!(has_newer(root, "6.1-v8", UNIX_EPOCH));
        assert!(!has_newer(root, "6.1-v8", SystemTime::now()), "the machine did not boot it");

        fs::create_dir_all(root.join("run/systemd/container")).unwrap();
        assert!(!has_newer(root, "6.1-v8", UNIX_EPOCH));
    }
}
