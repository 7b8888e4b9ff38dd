//! Renders Ceph's configuration and keyring from the spec.

use skiff_storage::replicated::{MONITOR_PORT, OSD_PORTS};
use skiff_storage::spec::{POOL, Spec};
use std::net::{IpAddr, SocketAddr};

pub const SCRIPTS: [(&str, &str); 9] = [
    ("bridge.py", include_str!("../python/bridge.py")),
    ("connection.py", include_str!("../python/connection.py")),
    ("devices.py", include_str!("../python/devices.py")),
    ("exclusion.py", include_str!("../python/exclusion.py")),
    ("health.py", include_str!("../python/health.py")),
    ("images.py", include_str!("../python/images.py")),
    ("launch.py", include_str!("../python/launch.py")),
    ("pool.py", include_str!("../python/pool.py")),
    ("watchdog.py", include_str!("../python/watchdog.py")),
];

pub fn monitor_address(ip: IpAddr) -> String {
    format!("v2:{}", SocketAddr::new(ip, MONITOR_PORT))
}

pub fn ceph_conf(spec: &Spec) -> String {
    let monitors: Vec<_> =
        spec.monitors.iter().map(|monitor| format!("[{}]", monitor_address(monitor.address))).collect();
    let is_ipv6 = spec.monitors.iter().any(|monitor| monitor.address.is_ipv6());

    [
        "[global]".into(),
        format!("fsid = {}", spec.fsid),
        format!("mon_host = {}", monitors.join(",")),
        format!("ms_bind_ipv4 = {}", !is_ipv6),
        format!("ms_bind_ipv6 = {is_ipv6}"),
        format!("ms_bind_port_min = {}", OSD_PORTS.start()),
        format!("ms_bind_port_max = {}", OSD_PORTS.end()),
        // Debian's default is a relative path.
        format!("osd_class_dir = /usr/lib/{}-linux-gnu/rados-classes", std::env::consts::ARCH),
        include_str!("ceph.conf").to_owned(),
    ]
    .join("\n")
}

/// The capabilities take effect when the first monitors are created from this file.
pub fn keyring(spec: &Spec) -> String {
    let entries = [
        ("client.node", &spec.keys.node, "allow r, allow command 'osd blocklist'", format!("allow rwx pool={POOL}")),
        ("client.admin", &spec.keys.admin, "allow *", "allow *".into()),
        ("mon.", &spec.keys.monitor, "allow *", "allow *".into()),
    ];

    let known = entries.iter().filter(|(_, key, ..)| !key.is_empty());
    known
        .map(|(name, key, mon, osd)| format!("[{name}]\nkey = {key}\ncaps mon = \"{mon}\"\ncaps osd = \"{osd}\"\n"))
        .collect()
}
