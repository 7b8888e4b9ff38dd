//! A CronJob's schedule, evaluated around both changes of daylight saving time.

#![no_main]

use jiff::Timestamp;
use jiff::tz::TimeZone;
use libfuzzer_sys::fuzz_target;
use skiff_objects::cron::Schedule;

fuzz_target!(|text: &str| {
    let Ok(schedule) = Schedule::read(text) else { return };
    let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();

    for start in ["2026-03-29T00:59:30Z", "2026-10-25T00:59:30Z", "9999-12-30T00:00:00Z"] {
        let start: Timestamp = start.parse().unwrap();
        let Some(next) = schedule.next(start, &zone) else { continue };
        assert!(next > start);
        assert_eq!(schedule.last(start, next, &zone), Some(next));
    }
});
