//! Decides from successive surveys what fills a disk, and whether to stop the pods that write it.

use super::survey::Entry;
use skiff_health::usage::Content;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::SystemTime;

const FLOOR_BYTES_MAX: u64 = 1 << 30;
/// Less growth is noise.
const GROWTH_BYTES_MIN: u64 = 1 << 20;

/// A disk's space in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Level {
    pub capacity: u64,
    pub free: u64,
    /// The present size of the reserve, and the part that it has given away.
    pub reserved: u64,
    pub released: u64,
}

impl Level {
    /// Without the reserve, so that its changes look like nobody's growth.
    pub fn used(self) -> u64 {
        self.capacity.saturating_sub(self.free + self.reserved)
    }

    /// The free space that belongs to the store and to the other services.
    pub fn floor(self) -> u64 {
        (self.capacity / 40).min(FLOOR_BYTES_MAX)
    }

    /// A fast writer is stopped earlier, because it goes on writing while it stops.
    pub fn is_full(self, is_filling_fast: bool) -> bool {
        let floor = if is_filling_fast { self.capacity / 20 } else { self.floor() };
        self.free < floor + self.released
    }

    pub fn has_room(self) -> bool {
        self.free >= 2 * self.floor() + self.released
    }

    /// The change that is worth a new survey. It shrinks with the free space.
    pub fn survey_step(self) -> u64 {
        (self.free / 8).max(GROWTH_BYTES_MIN).min(self.capacity / 50)
    }
}

struct Survey {
    at: SystemTime,
    used: u64,
    sizes: BTreeMap<PathBuf, u64>,
}

/// Past surveys, each of a fuller disk than the one before. Growth counts from the first.
pub struct Surveys(Vec<Survey>);

pub struct Suspect<'e> {
    pub entry: &'e Entry,
    /// 0 if it is only the largest.
    pub grown: u64,
}

impl Surveys {
    /// Without `entries`, only what is created later has a known growth.
    pub fn starting_with(at: SystemTime, level: Level, entries: &[Entry]) -> Surveys {
        let mut surveys = Surveys(Vec::new());
        surveys.record(at, level, entries);
        surveys
    }

    /// Keeps the surveys that cover the last fortieth by which the disk has filled.
    pub fn record(&mut self, at: SystemTime, level: Level, entries: &[Entry]) {
        let used = level.used();
        self.0.retain(|survey| survey.used <= used);
        let reference = self.0.iter().rposition(|survey| survey.used + level.capacity / 40 <= used);
        self.0.drain(..reference.unwrap_or(0));

        let sizes = entries.iter().map(|entry| (entry.path.clone(), entry.item.bytes));
        match self.0.last_mut() {
            Some(last) if used < last.used + level.capacity / 200 => {
                last.sizes.retain(|path, _| entries.iter().any(|entry| entry.path == *path));
                for entry in entries.iter().filter(|entry| entry.created.is_none_or(|created| created < last.at)) {
                    last.sizes.entry(entry.path.clone()).or_insert(entry.item.bytes);
                }
            }
            _ => self.0.push(Survey { at, used, sizes: sizes.collect() }),
        }
    }

    /// An older directory that a pod has only now mounted has not grown.
    fn growth(&self, entry: &Entry) -> u64 {
        let size_in = |survey: &Survey| {
            let is_newer = entry.created.is_some_and(|created| created >= survey.at);
            survey.sizes.get(&entry.path).copied().or(is_newer.then_some(0))
        };
        self.0.iter().find_map(size_in).map_or(0, |earlier| entry.item.bytes.saturating_sub(earlier))
    }

    /// The entry that explains a third of the disk's growth, or else one that takes a tenth of the disk.
    pub fn suspect<'e>(&self, level: Level, entries: &'e [Entry]) -> Option<Suspect<'e>> {
        let of_disk = level.used().saturating_sub(self.0.first()?.used);
        let grown = entries.iter().map(|entry| Suspect { entry, grown: self.growth(entry) });
        let grower = grown.max_by_key(|suspect| suspect.grown)?;
        if grower.grown >= GROWTH_BYTES_MIN.max(of_disk / 3) {
            return Some(grower);
        }

        let largest = entries.iter().max_by_key(|entry| entry.item.bytes)?;
        (largest.item.bytes >= level.capacity / 10).then_some(Suspect { entry: largest, grown: 0 })
    }
}

impl Suspect<'_> {
    /// Whether to stop its writers on a full disk. Once others have been stopped, the remaining space is there to be
    /// used, so it must have taken half of that.
    pub fn must_stop(&self, level: Level, has_stopped_others: bool) -> bool {
        let bound = if has_stopped_others { level.free + level.reserved } else { level.free.min(level.floor()) / 2 };
        let is_evictable = matches!(self.entry.item.content, Content::Pod | Content::Logs);
        !is_evictable && self.grown >= bound.max(GROWTH_BYTES_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_health::usage::Item;
    use std::time::Duration;

    /// A volume's name, the time of its creation, and its size in MiB.
    type Volume = (&'static str, u64, u64);

    fn time(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    /// Of a disk of 4,000 MiB, whose floor is 100 MiB.
    fn level(free_mib: u64) -> Level {
        Level { capacity: 4000 << 20, free: free_mib << 20, reserved: 250 << 20, released: 0 }
    }

    /// The surveys are 100 s apart. Returns the last suspect with its growth in MiB, and whether it must stop.
    fn verdict(surveys: &[(u64, &[Volume])], has_stopped_others: bool) -> Option<(String, u64, bool)> {
        let entry = |&(name, created, mib): &Volume| Entry {
            path: name.into(),
            created: Some(time(created)),
            item: Item { content: Content::Volume, name: name.into(), bytes: mib << 20, ..Item::default() },
            writers: Vec::new(),
        };

        let mut history = Surveys(Vec::new());
        let mut verdict = None;
        for (index, (free_mib, volumes)) in (1..).zip(surveys) {
            let level = level(*free_mib);
            let entries: Vec<_> = volumes.iter().map(entry).collect();
            history.record(time(100 * index), level, &entries);
            verdict = history.suspect(level, &entries).map(|suspect| {
                (suspect.entry.item.name.clone(), suspect.grown >> 20, suspect.must_stop(level, has_stopped_others))
            });
        }
        verdict
    }

    #[test]
    fn only_a_volume_that_has_filled_the_disk_is_stopped() {
        let check = |case: &str, surveys: &[(u64, &[Volume])], expected: Option<(&str, u64, bool)>| {
            let expected = expected.map(|(name, grown, must_stop)| (name.to_owned(), grown, must_stop));
            assert_eq!(verdict(surveys, false), expected, "{case}");
        };

        check(
            "a small volume grows beside a large one",
            &[(400, &[("db", 0, 3000), ("uploads", 0, 10)]), (90, &[("db", 0, 3010), ("uploads", 0, 310)])],
            Some(("uploads", 300, true)),
        );
        check(
            "the database has grown earlier",
            &[
                (3000, &[("db", 0, 100), ("uploads", 0, 10)]),
                (300, &[("db", 0, 2800), ("uploads", 0, 10)]),
                (90, &[("db", 0, 2800), ("uploads", 0, 220)]),
            ],
            Some(("uploads", 210, true)),
        );
        check("a new volume is filled at once", &[(3000, &[]), (0, &[("new", 150, 3000)])], Some(("new", 3000, true)));
        check("an old folder is mounted", &[(400, &[]), (90, &[("old", 0, 3000)])], Some(("old", 0, false)));
        check("the host fills the disk", &[(3000, &[("db", 0, 100)]), (0, &[("db", 0, 300)])], None);
        check(
            "space was freed in between",
            &[(200, &[("db", 0, 100)]), (2000, &[("db", 0, 300)]), (90, &[("db", 0, 300)])],
            None,
        );
    }

    #[test]
    fn a_database_may_use_the_space_that_was_saved_for_it() {
        let grown_by = |mib: u64| verdict(&[(350, &[("db", 0, 100)]), (350 - mib, &[("db", 0, 100 + mib)])], true);

        assert_eq!(grown_by(290), Some(("db".into(), 290, false)));
        assert_eq!(grown_by(310), Some(("db".into(), 310, true)));
    }

    #[test]
    fn a_released_reserve_is_no_room() {
        let released = Level { free: 210 << 20, reserved: 125 << 20, released: 125 << 20, ..level(0) };

        assert!(level(210).has_room() && !released.has_room());
        assert!(!level(190).is_full(false) && level(190).is_full(true) && released.is_full(false));
        assert_eq!(released.used(), level(85).used());
    }
}
