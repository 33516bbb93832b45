//! Formats numbers for people, like the `humanize` functions of Prometheus.

use crate::template::printf::significant;

/// Formats four significant digits, with one prefix for each step in which `rescale` returns a value.
fn with_prefix(mut value: f64, prefixes: &str, rescale: fn(f64) -> Option<f64>) -> String {
    let mut prefix = "";
    for next in prefixes.split(' ') {
        let Some(rescaled) = rescale(value).filter(|_| value != 0.0 && value.is_finite()) else { break };
        (value, prefix) = (rescaled, next);
    }
    significant(value, 4) + prefix
}

pub(super) fn humanize(value: f64) -> String {
    if value.abs() < 1.0 {
        return with_prefix(value, "m u n p f a z y", |value| (value.abs() < 1.0).then_some(value * 1e3));
    }
    with_prefix(value, "k M G T P E Z Y", |value| (value.abs() >= 1e3).then_some(value / 1e3))
}

pub(super) fn humanize_binary(value: f64) -> String {
    with_prefix(value, "ki Mi Gi Ti Pi Ei Zi Yi", |value| (value.abs() >= 1024.0).then_some(value / 1024.0))
}

pub(super) fn humanize_duration(seconds: f64) -> String {
    if !seconds.is_finite() {
        return humanize(seconds);
    }
    if seconds.abs() < 60.0 {
        return humanize(seconds) + "s";
    }
    let whole = seconds.abs() as u64;
    let parts = [(whole / 86_400, 'd'), (whole / 3600 % 24, 'h'), (whole / 60 % 60, 'm'), (whole % 60, 's')];
    let parts =
        parts.iter().skip_while(|(count, _)| *count == 0).map(|(count, unit)| format!("{count}{unit}"));
    format!("{}{}", if seconds < 0.0 { "-" } else { "" }, Vec::from_iter(parts).join(" "))
}
