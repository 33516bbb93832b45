//! Serde adapters for durations (`1h30m`) and sizes (`256MiB`), in the grammars of `humantime` and `bytesize`.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};
use serde_json::Value;

/// Reads a scalar as text, because YAML parses a value without a unit as a number.
fn text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(match Value::deserialize(deserializer)? {
        Value::String(text) => text.trim().to_owned(),
        other => other.to_string(),
    })
}

/// A duration. Only `0` may omit its unit.
pub(super) mod duration {
    use std::time::Duration;

    use super::*;

    /// Upper limit (100 years), so that adding a duration to a timestamp in nanoseconds cannot overflow.
    const MAX: Duration = Duration::from_secs(36_525 * 86_400);

    pub(crate) fn serialize<S: Serializer>(value: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&humantime::format_duration(*value))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        let text = text(deserializer)?;
        humantime::parse_duration(&text).map(|duration| duration.min(MAX)).map_err(|_| {
            D::Error::custom(format!(
                "`{text}` is not a duration; use a number with a unit, such as 30s, 1h30m or 2d"
            ))
        })
    }
}

/// A size. A number without a unit is in bytes.
pub(super) mod size {
    use bytesize::ByteSize;

    use super::*;

    pub(crate) fn serialize<S: Serializer>(bytes: &impl ToString, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&bytes.to_string())
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: TryFrom<u64>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        let text = text(deserializer)?;
        text.parse::<ByteSize>().ok().and_then(|size| size.as_u64().try_into().ok()).ok_or_else(|| {
            D::Error::custom(format!(
                "`{text}` is not a size; use bytes or a unit, such as 64KiB, 256MiB or 1GB"
            ))
        })
    }
}
