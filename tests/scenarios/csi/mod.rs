//! Volumes of a CSI driver, which is a DaemonSet and nothing more: real file systems on real block devices, which can move from node to node.

pub mod databases;
pub mod driver;
mod hostile;
mod site;
mod uses;

use crate::local::Local;
use site::Site;

/// All that a driver is good for, and all that a bad one may do.
pub fn a_driver(local: &Local) -> anyhow::Result<()> {
    let site = Site::begin(local, "csi")?;
    site.explained(|| {
        hostile::registrars(&site)?;
        // They wait more than they work.
        std::thread::scope(|scope| {
            let all = [uses::files, uses::devices, uses::inline].map(|one| {
                let site = &site;
                scope.spawn(move || one(site))
            });
            all.into_iter().try_for_each(|one| one.join().expect("no panic"))
        })?;
        hostile::controller(&site)?;
        hostile::node(&site)?;
        site.end()
    })
}
