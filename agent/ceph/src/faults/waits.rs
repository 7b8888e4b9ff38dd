//! Measures how long the mounted volumes have waited, from the counters of their block devices.

use skiff_base::mountinfo::{self, Mount};
use skiff_storage::replicated::DRIVER;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The numbers of completed reads and writes of a block device. One is `None` while none of its kind is in flight.
type Progress = [Option<u64>; 2];

/// Source of the formats: Linux's `Documentation/ABI/stable/sysfs-block`, `stat` and `inflight`.
fn progress(stat: &str, inflight: &str) -> Progress {
    let number = |text: &str, index| text.split_whitespace().nth(index)?.parse::<u64>().ok();
    [(0, 0), (4, 1)].map(|(completed, waiting)| number(stat, completed).filter(|_| number(inflight, waiting) > Some(0)))
}

fn is_stuck(before: Progress, now: Progress) -> bool {
    before.iter().zip(now).any(|(before, now)| now.is_some() && *before == now)
}

/// Each mounted image's last progress, and when that last moved.
#[derive(Default)]
pub(super) struct Waits(BTreeMap<String, (Progress, Instant)>);

impl Waits {
    /// Returns how long each image has been seen without progress.
    pub fn sample(&mut self) -> std::io::Result<BTreeMap<String, Duration>> {
        let mounts = mountinfo::read()?;
        let devices = mounted_devices(&mounts).into_iter();
        let samples = devices.filter_map(|(image, device)| Some((image.to_owned(), read_progress(device)?)));
        Ok(self.update(samples.collect(), Instant::now()))
    }

    fn update(&mut self, samples: BTreeMap<String, Progress>, now: Instant) -> BTreeMap<String, Duration> {
        let before = std::mem::take(&mut self.0);

        for (image, progress) in samples {
            let stuck = before.get(&image).filter(|(earlier, _)| is_stuck(*earlier, progress));
            let since = stuck.map_or(now, |(_, since)| *since);
            self.0.insert(image, (progress, since));
        }
        self.0.iter().map(|(image, (_, since))| (image.clone(), now - *since)).collect()
    }
}

/// The number of each mounted image's device. A call on the file system itself could hang.
fn mounted_devices(mounts: &[Mount]) -> BTreeMap<&str, &str> {
    let directory = format!("/{DRIVER}/volumes");
    let devices = mounts.iter().filter_map(|mount| {
        let (parent, image) = mount.point.to_str()?.rsplit_once('/')?;
        parent.ends_with(&directory).then_some((image, mount.device.as_str()))
    });
    devices.collect()
}

/// `None` if the volume has just been detached.
fn read_progress(device: &str) -> Option<Progress> {
    let read = |file: &str| std::fs::read_to_string(format!("/sys/dev/block/{device}/{file}")).ok();
    Some(progress(&read("stat")?, &read("inflight")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_stuck_if_one_kind_of_request_waits_and_none_of_it_completes() {
        let sample = |(reads, writes, inflight)| progress(&format!("  {reads} 0 8 1  {writes} 0 8 1 0"), inflight);

        for (case, before, now, expected) in [
            ("idle", (1, 1, "0 0"), (1, 1, "0 0"), false),
            ("busy", (1, 1, "0 4"), (1, 9, "0 4"), false),
            ("a first write", (1, 1, "0 0"), (1, 1, "0 1"), false),
            ("a write waits", (1, 1, "0 1"), (1, 1, "0 1"), true),
            ("only reads complete", (1, 1, "2 1"), (7, 1, "2 1"), true),
            ("a read waits", (1, 1, "1 0"), (1, 5, "1 0"), true),
        ] {
            assert_eq!(is_stuck(sample(before), sample(now)), expected, "{case}");
        }
    }

    #[test]
    fn a_wait_counts_from_the_first_sample_without_progress() {
        let start = Instant::now();
        let mut waits = Waits::default();

        for (second, writes, expected) in
            [(0, None, 0), (2, Some(5), 0), (4, Some(5), 2), (9, Some(5), 7), (11, Some(6), 0)]
        {
            let samples = BTreeMap::from([("data".to_owned(), [None, writes])]);
            let found = waits.update(samples, start + Duration::from_secs(second));
            assert_eq!(found["data"].as_secs(), expected, "at {second} s");
        }
    }

    #[test]
    fn the_last_mount_of_an_image_has_its_device() {
        let mount =
            |device: &str, point: &str| format!("36 35 {device} / /var/lib/kubelet/{point} rw - ext4 /dev/x rw\n");
        let staged = format!("plugins/{DRIVER}/volumes/data");
        let mounts = [mount("7:1", &staged), mount("7:2", &staged), mount("7:3", "pods/uid/volumes/other")].concat();
        let mounts = mountinfo::parse(mounts.as_bytes());

        assert_eq!(mounted_devices(&mounts), BTreeMap::from([("data", "7:2")]));
    }
}
