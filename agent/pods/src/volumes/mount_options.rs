//! Mount options for bind mounts, which can add restrictions but cannot change the file system. Source: mount(8).

use skiff_runtime::Mount;

/// Applies the options, and returns those that have no effect.
pub fn apply<'a>(options: &'a [String], mount: &mut Mount) -> Vec<&'a str> {
    let mut ignored = Vec::new();
    for option in options.iter().flat_map(|list| list.split(',')) {
        match option {
            "ro" => mount.read_only = true,
            "noexec" => mount.no_exec = true,
            "nosuid" => mount.no_suid = true,
            "nodev" => (mount.devices, mount.default_devices) = (false, false),
            "noatime" => mount.no_atime = true,
            "nodiratime" => mount.no_dir_atime = true,
            "slave" | "rslave" => mount.host_to_container = true,
            // These are the defaults.
            "" | "defaults" | "rw" | "exec" | "suid" | "async" | "auto" | "nouser" | "bind" | "rbind" | "private"
            | "rprivate" => {}
            other => ignored.push(other),
        }
    }
    ignored
}
