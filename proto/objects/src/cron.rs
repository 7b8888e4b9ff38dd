//! Cron schedule parsing and evaluation for CronJobs.
//!
//! Source: Kubernetes documentation, "CronJob", "Schedule syntax". If both day of month and day of week are restricted,
//! either may match. An hour skipped by a DST change never fires. In a repeated hour, schedules that specify hours fire
//! only the first time.

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ToSpan};

skiff_types::message_error! {
    /// A cron schedule that cannot be parsed.
    InvalidSchedule
}

/// A recurring schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// A five-field cron expression.
    Times(Box<Times>),
    /// A fixed interval after the last run.
    Every(SignedDuration),
}

/// One bit per allowed value of each field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Times {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// The field is a wildcard, so only the other day field applies.
    is_any_day: bool,
    is_any_weekday: bool,
}

/// A field's minimum, maximum and value names.
#[derive(Clone, Copy)]
struct Field {
    low: i64,
    high: i64,
    names: &'static [&'static str],
}

const FIELDS: [Field; 5] = [
    Field { low: 0, high: 59, names: &[] },
    Field { low: 0, high: 23, names: &[] },
    Field { low: 1, high: 31, names: &[] },
    Field {
        low: 1,
        high: 12,
        names: &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"],
    },
    Field { low: 0, high: 6, names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"] },
];

/// Search limit for schedules that never fire.
const YEARS_MAX: i16 = 5;

impl Schedule {
    /// Parses five fields, a descriptor such as `@hourly`, or `@every 1h30m`.
    ///
    /// # Errors
    /// The syntax error, in the API's wording.
    pub fn read(text: &str) -> Result<Schedule, InvalidSchedule> {
        let expression = match text.strip_prefix('@') {
            None => text,
            Some("yearly" | "annually") => "0 0 1 1 *",
            Some("monthly") => "0 0 1 * *",
            Some("weekly") => "0 0 * * 0",
            Some("daily" | "midnight") => "0 0 * * *",
            Some("hourly") => "0 * * * *",
            Some(descriptor) => {
                let Some(interval) = descriptor.strip_prefix("every ") else {
                    return Err(format!("unrecognized descriptor: {text}").into());
                };
                let period = parse_interval(interval).ok_or_else(|| format!("failed to parse duration {text}"))?;
                return Ok(Schedule::Every(period));
            }
        };

        let fields: Vec<&str> = expression.split_whitespace().collect();
        if fields.len() != FIELDS.len() {
            return Err(format!("expected exactly 5 fields, found {}: [{}]", fields.len(), fields.join(" ")).into());
        }

        let mut sets = [0; FIELDS.len()];
        let mut is_any = [false; FIELDS.len()];
        for ((field, bounds), (set, is_wildcard)) in fields.iter().zip(FIELDS).zip(sets.iter_mut().zip(&mut is_any)) {
            for part in field.split(',') {
                let (bits, is_star) = read_part(part, bounds)?;
                *set |= bits;
                *is_wildcard |= is_star;
            }
        }

        let [minutes, hours, days, months, weekdays] = sets;
        let [_, _, is_any_day, _, is_any_weekday] = is_any;
        Ok(Schedule::Times(Box::new(Times { minutes, hours, days, months, weekdays, is_any_day, is_any_weekday })))
    }

    /// The first time after `last`. `None` if there is none within the search limit, as for February 30.
    pub fn next(&self, last: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        match self {
            Schedule::Every(interval) => {
                let truncated = Timestamp::from_second(last.as_second()).ok()?;
                truncated.checked_add(*interval).ok()
            }
            Schedule::Times(times) => times.next(last, zone),
        }
    }

    /// The last time after `from` and up to `until`.
    pub fn last(&self, from: Timestamp, until: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        if let Schedule::Every(interval) = self {
            let first = self.next(from, zone).filter(|first| *first <= until)?;
            let periods = until.duration_since(first).as_secs() / interval.as_secs().max(1);
            return first.checked_add(SignedDuration::from_secs(periods * interval.as_secs())).ok();
        }

        // Search backwards with a doubling window, then step forward to the last match.
        let mut window = SignedDuration::from_mins(1);
        loop {
            let start = until.checked_sub(window).unwrap_or(from).max(from);
            let mut latest = self.next(start, zone).filter(|next| *next <= until);
            if latest.is_none() && start > from {
                window = window.saturating_mul(2);
                continue;
            }
            while let Some(next) = latest.and_then(|latest| self.next(latest, zone)).filter(|next| *next <= until) {
                latest = Some(next);
            }
            return latest;
        }
    }
}

/// Parses a duration such as `1h30m`, truncated to seconds and at least one second.
fn parse_interval(text: &str) -> Option<SignedDuration> {
    let mut total_seconds = 0_f64;
    let mut rest = text.trim();
    while !rest.is_empty() {
        let number_len = rest.find(|character: char| !character.is_ascii_digit() && character != '.')?;
        let (number, remainder) = rest.split_at(number_len);
        let unit = remainder.find(|character: char| character.is_ascii_digit()).unwrap_or(remainder.len());
        let (unit, remainder) = remainder.split_at(unit);
        let seconds = match unit {
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 0.001,
            "us" | "µs" => 0.000_001,
            "ns" => 0.000_000_001,
            _ => return None,
        };
        total_seconds += number.parse::<f64>().ok()? * seconds;
        rest = remainder;
    }

    (!text.trim().is_empty()).then(|| SignedDuration::from_secs((total_seconds as i64).max(1)))
}

/// The values that part of a field allows, and whether it is a wildcard.
fn read_part(part: &str, Field { low, high, names }: Field) -> Result<(u64, bool), String> {
    let number = |text: &str| -> Result<i64, String> {
        if let Some(index) = names.iter().position(|name| name.eq_ignore_ascii_case(text)) {
            return Ok(index as i64 + low);
        }
        text.parse().map_err(|_| format!("{text:?} is not a number"))
    };

    let (range, step) = part.split_once('/').map_or((part, None), |(range, step)| (range, Some(step)));
    let (first, last) = match range {
        "*" | "?" => (low, high),
        range => {
            let (first, last) = range.split_once('-').map_or((range, None), |(first, last)| (first, Some(last)));
            let first = number(first)?;
            let last = match last {
                Some(last) => number(last)?,
                None if step.is_some() => high,
                None => first,
            };
            (first, last)
        }
    };
    let step = step.map(number).transpose()?.unwrap_or(1);

    if step <= 0 {
        return Err(format!("the step in {part} must be above 0"));
    }
    if first < low {
        return Err(format!("{part} starts at {first}, but the lowest value is {low}"));
    }
    if last > high {
        return Err(format!("end of range ({last}) above maximum ({high}): {part}"));
    }
    if first > last {
        return Err(format!("the range {part} runs backwards, from {first} to {last}"));
    }

    let step = usize::try_from(step).unwrap_or(usize::MAX);
    let bits = (first..=last).step_by(step).fold(0, |bits, value| bits | 1 << value);
    Ok((bits, matches!(range, "*" | "?") && step == 1))
}

impl Times {
    fn has_bit(set: u64, value: i8) -> bool {
        set & (1 << value) != 0
    }

    fn is_day(&self, time: DateTime) -> bool {
        let matches_day = Self::has_bit(self.days, time.day());
        let matches_weekday = Self::has_bit(self.weekdays, time.weekday().to_sunday_zero_offset());
        if self.is_any_day || self.is_any_weekday {
            matches_day && matches_weekday
        } else {
            matches_day || matches_weekday
        }
    }

    fn next(&self, last: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        const HOURS: u64 = (1 << 24) - 1;
        let from = zone.to_datetime(last).with().second(0).subsec_nanosecond(0).build().ok()?;

        // In a repeated hour, use the second occurrence once the first has passed.
        let next_occurrence = |time| {
            let ambiguous = zone.to_ambiguous_timestamp(time);
            ambiguous.earlier().ok().filter(|first| *first > last).or_else(|| ambiguous.later().ok())
        };
        let candidate = self.search(from.checked_add(1.minute()).ok()?, last, next_occurrence, zone);

        // A schedule for all hours also fires during a repeated hour.
        let transition =
            zone.following(last).next().map(|transition| transition.timestamp()).filter(|_| self.hours == HOURS);
        match transition.filter(|transition| candidate.is_some_and(|candidate| *transition <= candidate)) {
            Some(repeated) => {
                let second_occurrence = |time| zone.to_ambiguous_timestamp(time).later().ok();
                self.search(zone.to_datetime(repeated), last, second_occurrence, zone)
            }
            None => candidate,
        }
    }

    /// Searches in wall-clock time, field by field from the month down, and checks that each result exists in the zone.
    fn search(
        &self,
        mut time: DateTime,
        last: Timestamp,
        to_timestamp: impl Fn(DateTime) -> Option<Timestamp>,
        zone: &TimeZone,
    ) -> Option<Timestamp> {
        let last_year = time.year().saturating_add(YEARS_MAX);
        while time.year() <= last_year {
            if !Self::has_bit(self.months, time.month()) {
                time = time.date().first_of_month().checked_add(1.month()).ok()?.at(0, 0, 0, 0);
            } else if !self.is_day(time) {
                time = time.date().checked_add(1.day()).ok()?.at(0, 0, 0, 0);
            } else if !Self::has_bit(self.hours, time.hour()) {
                time = time.with().minute(0).build().ok()?.checked_add(1.hour()).ok()?;
            } else if !Self::has_bit(self.minutes, time.minute()) {
                time = time.checked_add(1.minute()).ok()?;
            } else {
                let candidate = to_timestamp(time)?;
                // A time skipped by a DST change does not round-trip.
                if zone.to_datetime(candidate) == time && candidate > last {
                    return Some(candidate);
                }
                time = time.checked_add(1.minute()).ok()?;
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_schedules_and_reports_errors() {
        for valid in ["* * * * *", "*/5 1-3 1,15 jan-mar mon", "@hourly", "@every 1h", "@every 90s"] {
            assert!(Schedule::read(valid).is_ok(), "{valid}");
        }

        for (invalid, message) in [
            ("x", "expected exactly 5 fields, found 1: [x]"),
            ("61 * * * *", "end of range (61) above maximum (59): 61"),
            ("a * * * *", "\"a\" is not a number"),
            ("*/0 * * * *", "the step in */0 must be above 0"),
            ("@never", "unrecognized descriptor: @never"),
            ("@every soon", "failed to parse duration @every soon"),
        ] {
            assert_eq!(Schedule::read(invalid), Err(message.into()), "{invalid}");
        }
    }

    /// Checks consecutive times, in the zone's local time.
    fn check(schedule: &str, zone: &str, from: &str, expected: &[&str]) {
        let zone = TimeZone::get(zone).unwrap();
        let schedule = Schedule::read(schedule).unwrap();
        let mut at: Timestamp = from.parse().unwrap();

        for expected_time in expected {
            at = schedule.next(at, &zone).unwrap();
            assert_eq!(
                at.to_zoned(zone.clone()).strftime("%Y-%m-%d %H:%M %Z").to_string(),
                *expected_time,
                "{schedule:?}"
            );
        }
    }

    #[test]
    fn computes_next_times() {
        let new_year = "2026-12-31T23:58:30Z";
        check("* * * * *", "UTC", new_year, &["2026-12-31 23:59 UTC", "2027-01-01 00:00 UTC"]);
        check("0 0 29 2 *", "UTC", new_year, &["2028-02-29 00:00 UTC"]);
        check("30 8 * * mon-fri", "UTC", new_year, &["2027-01-01 08:30 UTC", "2027-01-04 08:30 UTC"]);

        // Either day field may match if both are restricted; otherwise both must.
        check(
            "0 0 13 * fri",
            "UTC",
            new_year,
            &["2027-01-01 00:00 UTC", "2027-01-08 00:00 UTC", "2027-01-13 00:00 UTC"],
        );
        check(
            "0 0 */10 * fri",
            "UTC",
            new_year,
            &["2027-01-01 00:00 UTC", "2027-01-08 00:00 UTC", "2027-01-11 00:00 UTC"],
        );
        check("@every 90s", "UTC", new_year, &["2027-01-01 00:00 UTC", "2027-01-01 00:01 UTC"]);

        assert_eq!(Schedule::read("0 0 30 2 *").unwrap().next(Timestamp::UNIX_EPOCH, &TimeZone::UTC), None);
    }

    #[test]
    fn finds_last_time_over_long_ranges() {
        let check = |schedule: &str, from: &str, until: &str, expected: Option<&str>| {
            let [from, until] = [from, until].map(|at| at.parse().unwrap());
            let last = Schedule::read(schedule).unwrap().last(from, until, &TimeZone::UTC);
            assert_eq!(last, expected.map(|at| at.parse().unwrap()), "{schedule}");
        };

        let past = "2020-01-01T00:00:00Z";
        let now = "2026-12-18T12:00:30Z";
        check("* * * * *", past, now, Some("2026-12-18T12:00:00Z"));
        check("*/5 3 1 2 *", past, now, Some("2026-02-01T03:55:00Z"));
        check("* * * * *", "2026-12-18T12:00:00Z", now, None);
        check("@every 90s", "2026-12-18T11:58:00Z", now, Some("2026-12-18T11:59:30Z"));
        check("@every 1h", "2026-12-18T11:58:00Z", now, None);
    }

    #[test]
    fn handles_dst_transitions() {
        let berlin = "Europe/Berlin";
        // 02:30 is skipped on 28 March 2027 and repeated on 31 October.
        check("30 2 * * *", berlin, "2027-03-26T12:00:00Z", &["2027-03-27 02:30 CET", "2027-03-29 02:30 CEST"]);
        check("30 2 * * *", berlin, "2027-10-30T12:00:00Z", &["2027-10-31 02:30 CEST", "2027-11-01 02:30 CET"]);

        let repeated_hour =
            ["2027-10-31 02:30 CEST", "2027-10-31 02:00 CET", "2027-10-31 02:30 CET", "2027-10-31 03:00 CET"];
        check("*/30 * * * *", berlin, "2027-10-31T00:10:00Z", &repeated_hour);
        check("*/30 * * * *", berlin, "2027-03-28T00:40:00Z", &["2027-03-28 03:00 CEST"]);
    }
}
