//! Converts local times to Unix times, with the zone that a line names or that the operator supplies.

use chrono::{Local, MappedLocalTime, NaiveDateTime, Offset, TimeDelta, TimeZone};
use chrono_tz::{OffsetName, Tz};

use super::error::LineError;
use super::options::Parsing;

const MINUTE_NANOS: i64 = 60_000_000_000;

/// In the hour that occurs twice, a step back of more than this means that the clock was set back. Smaller steps are
/// lines that are out of order.
const DISORDER_NANOS_MAX: i64 = MINUTE_NANOS;
/// After a longer pause, a line may equally belong to either occurrence of that hour.
const PAUSE_NANOS_MAX: i64 = 10 * MINUTE_NANOS;

/// Zone abbreviations, by their offset from UTC in minutes. The tz database maps zones to abbreviations, but not back.
const ABBREVIATIONS: [(i32, &[&str]); 25] = [
    (-600, &["HST"]),
    (-540, &["AKST", "HDT"]),
    (-480, &["PST", "AKDT"]),
    (-420, &["MST", "PDT"]),
    (-360, &["MDT"]),
    (-300, &["EST", "CDT", "COT", "PET"]),
    (-240, &["EDT", "CLT"]),
    (-210, &["NST"]),
    (-180, &["ADT", "ART", "BRT", "CLST"]),
    (-150, &["NDT"]),
    (0, &["UTC", "GMT", "WET"]),
    (60, &["CET", "MET", "MEZ", "BST", "WEST", "WAT"]),
    (120, &["CEST", "MEST", "MESZ", "EET", "CAT", "SAST"]),
    (180, &["EEST", "MSK", "EAT", "IDT", "TRT"]),
    (300, &["PKT"]),
    (345, &["NPT"]),
    (420, &["WIB", "ICT"]),
    (480, &["AWST", "HKT", "WITA", "SGT", "MYT", "PHT"]),
    (540, &["JST", "KST", "WIT"]),
    (570, &["ACST"]),
    (600, &["AEST", "ChST"]),
    (630, &["ACDT"]),
    (660, &["AEDT"]),
    (720, &["NZST"]),
    (780, &["NZDT"]),
];

/// Abbreviations that are in common use for several offsets, such as CST in Chicago and in Shanghai.
const AMBIGUOUS: [&str; 5] = ["AST", "CST", "GST", "IST", "SST"];

/// The time of a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Moment {
    pub(super) unix_nano: u64,
    pub(super) assumption: Option<Assumption>,
}

/// A part of a time that neither the file nor the options determine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Assumption {
    /// The local time occurs twice, and nothing shows which occurrence is meant.
    FirstOccurrence,
    /// The local time occurs twice, and the file steps back so little that the line may only be out of order.
    SecondOccurrence,
    /// The year is derived from the file's modification time.
    Year,
    /// Unlike in the other lines, a word like a zone or `PM` follows the time, and is taken for part of the message.
    SuffixIsText,
    /// Such a word is taken for part of the timestamp, because only then does the line follow the previous one.
    SuffixIsTime,
}

/// Returns whether this machine's clock shows UTC in every season.
pub(super) fn is_machine_in_utc() -> bool {
    let now = Local::now();
    (0..4).all(|quarter| (now - TimeDelta::days(91 * quarter)).offset().local_minus_utc() == 0)
}

/// Returns whether a word is a zone abbreviation or a name like `Europe/Berlin`.
pub(super) fn is_zone(word: &str) -> bool {
    abbreviation_offset(word).is_some() || AMBIGUOUS.contains(&word) || named_zone(word).is_some()
}

fn abbreviation_offset(word: &str) -> Option<i32> {
    ABBREVIATIONS.iter().find(|(_, names)| names.contains(&word)).map(|(minutes, _)| 60 * minutes)
}

fn named_zone(word: &str) -> Option<Tz> {
    word.contains('/').then(|| word.parse().ok()).flatten()
}

/// Converts a local time that is followed by the zone `name`, if any. The `previous` timestamp of the file, in Unix
/// nanoseconds, selects between the occurrences of a time when the clocks go back.
///
/// Fails if the zone is ambiguous, or if the time does not exist in it.
pub(super) fn resolve(
    local: NaiveDateTime,
    name: Option<&str>,
    options: &Parsing,
    previous: Option<u64>,
) -> Result<Moment, LineError> {
    let zone = name.and_then(named_zone).or(options.time_zone);
    let offsets = zone.map(|zone| zone.offset_from_local_datetime(&local));
    let seconds = |offset: chrono_tz::TzOffset| offset.fix().local_minus_utc();
    if let Some(name) = name {
        // The operator's zone decides what its own abbreviations mean.
        let mut own = offsets.into_iter().flat_map(|of| [of.earliest(), of.latest()]).flatten();
        let own = own.find(|offset| offset.abbreviation() == Some(name)).map(seconds);
        if let Some(offset) = own.or_else(|| abbreviation_offset(name)) {
            return at_offset(local, offset);
        }
    }
    match (offsets, options.utc_offset, name) {
        (Some(MappedLocalTime::Single(offset)), ..) => at_offset(local, seconds(offset)),
        (Some(MappedLocalTime::Ambiguous(first, second)), ..) => {
            Ok(occurrence(at_offset(local, seconds(first))?, at_offset(local, seconds(second))?, previous))
        }
        (Some(MappedLocalTime::None), ..) => {
            Err(LineError::SkippedTime { local, zone: zone.unwrap_or_default() })
        }
        (None, Some(offset), _) => at_offset(local, offset.local_minus_utc()),
        (None, None, Some(name)) => Err(LineError::UnknownZone { name: name.to_owned() }),
        (None, None, None) if options.needs_zone => Err(LineError::NoZone),
        (None, None, None) => at_offset(local, 0),
    }
}

/// Converts a local time that is `offset_seconds` ahead of UTC. Fails if Unix nanoseconds cannot represent it.
pub(super) fn at_offset(local: NaiveDateTime, offset_seconds: i32) -> Result<Moment, LineError> {
    let nanos = local.and_utc().timestamp_nanos_opt();
    match nanos.and_then(|nanos| nanos.checked_sub(i64::from(offset_seconds) * 1_000_000_000)) {
        Some(nanos @ 1..) => Ok(Moment { unix_nano: nanos.unsigned_abs(), assumption: None }),
        _ => Err(LineError::TimeOutOfRange { local }),
    }
}

/// Selects the first occurrence of a repeated local time, unless the file has already passed it.
fn occurrence(first: Moment, second: Moment, previous: Option<u64>) -> Moment {
    match previous.map(|previous| first.unix_nano as i64 - previous as i64) {
        Some(step) if step < -PAUSE_NANOS_MAX => second,
        Some(step) if step < -DISORDER_NANOS_MAX => {
            Moment { assumption: Some(Assumption::SecondOccurrence), ..second }
        }
        Some(step) if step <= PAUSE_NANOS_MAX => first,
        _ => Moment { assumption: Some(Assumption::FirstOccurrence), ..first },
    }
}

#[cfg(test)]
mod tests {
    use chrono::DateTime;

    use super::*;
    use crate::time::parse_moment;

    fn in_zone(name: &str) -> Parsing {
        Parsing { time_zone: name.parse().ok(), ..Parsing::default() }
    }

    #[test]
    fn local_times_of_a_whole_year_round_trip() {
        for name in ["Europe/Berlin", "America/St_Johns", "Australia/Lord_Howe", "Europe/Dublin"] {
            let options = in_zone(name);
            let start = parse_moment("2025-01-01").unwrap();
            let mut previous = start;
            for time in (1..75_000).map(|step| start + step * 7 * MINUTE_NANOS as u64) {
                let local =
                    DateTime::from_timestamp_nanos(time as i64).with_timezone(&options.time_zone.unwrap());
                let found = resolve(local.naive_local(), None, &options, Some(previous));
                assert_eq!(found, Ok(Moment { unix_nano: time, assumption: None }), "{name} {local}");
                previous = time;
            }
        }
    }

    #[test]
    fn a_small_step_back_in_a_repeated_hour_is_an_assumption() {
        let at = |minute: u64| Moment { unix_nano: minute * MINUTE_NANOS as u64, assumption: None };
        for (previous, assumption) in [(65, Some(Assumption::SecondOccurrence)), (119, None)] {
            let found = occurrence(at(63), at(123), Some(at(previous).unix_nano));
            assert_eq!(found, Moment { assumption, ..at(123) });
        }
    }

    #[test]
    fn late_lines_keep_their_occurrence_of_a_repeated_hour() {
        let mut previous = None;
        for (local, utc, is_uncertain) in [
            ("02:59:50", "00:59:50", true),
            ("02:59:45", "00:59:45", false),
            ("02:00:01", "01:00:01", false),
            ("02:59:59", "00:59:59", false),
            ("02:00:02", "01:00:02", false),
            ("02:50:00", "01:50:00", false),
        ] {
            let local = format!("2025-10-26T{local}").parse().unwrap();
            previous = Some(
                resolve(local, None, &in_zone("Europe/Berlin"), previous.map(|of: Moment| of.unix_nano))
                    .unwrap(),
            );
            let unix_nano = parse_moment(&format!("2025-10-26T{utc}Z")).unwrap();
            assert_eq!(
                previous,
                Some(Moment { unix_nano, assumption: is_uncertain.then_some(Assumption::FirstOccurrence) }),
                "{local}"
            );
        }
    }

    #[test]
    fn skipped_times_and_ambiguous_abbreviations_are_errors() {
        let local = "2025-03-30T02:30:00".parse().unwrap();
        let convert = |name, zone| resolve(local, name, &in_zone(zone), None).map(|of| Some(of.unix_nano));
        assert!(
            convert(None, "Europe/Berlin")
                .unwrap_err()
                .to_string()
                .contains("does not exist in Europe/Berlin")
        );
        assert!(convert(Some("IST"), "").unwrap_err().to_string().contains("--time-zone"));
        assert_eq!(convert(Some("IST"), "Asia/Kolkata"), Ok(parse_moment("2025-03-29T21:00:00Z")));
        assert_eq!(convert(Some("PST"), "Asia/Manila"), Ok(parse_moment("2025-03-29T18:30:00Z")));
        assert_eq!(convert(Some("JST"), "Europe/Berlin"), Ok(parse_moment("2025-03-29T17:30:00Z")));
    }

    #[test]
    fn abbreviations_agree_with_the_tz_database() {
        let exceptions = ["America/Havana", "Cuba", "Asia/Manila"];
        for zone in chrono_tz::TZ_VARIANTS.iter().filter(|zone| !exceptions.contains(&zone.name())) {
            // Zones without an abbreviation have their offset as a name.
            let is_listed = |name: &&str| !AMBIGUOUS.contains(name) && !name.starts_with(['+', '-']);
            for time in ["2025-01-15T00:00:00", "2025-07-15T00:00:00"] {
                let offset = zone.offset_from_utc_datetime(&time.parse().unwrap());
                let Some(name) = offset.abbreviation().filter(is_listed) else {
                    continue;
                };
                assert_eq!(
                    abbreviation_offset(name),
                    Some(offset.fix().local_minus_utc()),
                    "{name} in {zone}"
                );
            }
        }
    }
}
