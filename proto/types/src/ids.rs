//! Identifier types shared by storage, cluster metadata and network messages.
//!
//! Each has a stable text form: decimal for counters, 32 hexadecimal digits for random ids. Counters
//! serialize as numbers. Random ids serialize as text in human-readable formats and as 16 bytes otherwise.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// An error parsing an identifier from text.
#[derive(Debug, PartialEq, Eq)]
pub struct ParseIdError {
    text: String,
    expected: &'static str,
}

impl fmt::Display for ParseIdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} is not {}", self.text, self.expected)
    }
}

impl std::error::Error for ParseIdError {}

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident($number:ty)) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $number);

        impl $name {
            /// Returns this value plus one.
            #[must_use]
            pub fn next(self) -> Self {
                $name(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                text.parse()
                    .map($name)
                    .map_err(|_| ParseIdError { text: text.to_owned(), expected: "a decimal number" })
            }
        }
    };
}

counter!(
    /// Identifies a cluster node. Assigned by the metadata Raft group and never reused.
    NodeId(u64)
);
counter!(
    /// Identifies a member of the metadata Raft group. Distinct from [`NodeId`]: a node that loses its
    /// persisted vote keeps its node id but gets a new member id (PROTOCOL, failure 15).
    MetaId(u64)
);
counter!(
    /// The version of a shard's configuration. Increases with every change of its replica set.
    Epoch(u64)
);
counter!(
    /// A partition of the key space, numbered from 0. Shards are the unit of placement and movement.
    Shard(u32)
);

impl From<u64> for MetaId {
    fn from(number: u64) -> Self {
        MetaId(number)
    }
}

macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $name(pub u128);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                let well_formed = text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
                match u128::from_str_radix(text, 16) {
                    Ok(number) if well_formed => Ok($name(number)),
                    _ => Err(ParseIdError { text: text.to_owned(), expected: "32 hexadecimal digits" }),
                }
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.collect_str(self)
                } else {
                    serializer.serialize_bytes(&self.0.to_be_bytes())
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    deserializer.deserialize_str(IdVisitor).map($name)
                } else {
                    deserializer.deserialize_bytes(IdVisitor).map($name)
                }
            }
        }
    };
}

random_id!(
    /// Identifies a cluster. A full restore generates a new id.
    ClusterId
);
random_id!(
    /// Identifies one storage node's store. Generated with the data directory and retired if the store loses
    /// synced data.
    ReplicaId
);
random_id!(
    /// Identifies a move, split or other long-running operation, so that retried commands are idempotent.
    MoveId
);
random_id!(
    /// Identifies the data directory of a metadata Raft member. A wiped directory gets a new value, which
    /// stops the member from voting under its old id.
    Incarnation
);

struct IdVisitor;

impl serde::de::Visitor<'_> for IdVisitor {
    type Value = u128;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("128 bits as 32 hexadecimal digits or 16 bytes")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<u128, E> {
        ClusterId::from_str(text).map(|id| id.0).map_err(E::custom)
    }

    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<u128, E> {
        match bytes.try_into() {
            Ok(bytes) => Ok(u128::from_be_bytes(bytes)),
            Err(_) => Err(E::invalid_length(bytes.len(), &self)),
        }
    }
}

/// One of the three kinds of telemetry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Signal {
    #[default]
    Metrics = 1,
    Logs = 2,
    Traces = 3,
}

impl Signal {
    pub const ALL: [Signal; 3] = [Signal::Metrics, Signal::Logs, Signal::Traces];

    /// Returns the signal's numeric code in storage formats.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Returns the signal with the given numeric code, or `None` if the code is unknown.
    pub fn from_code(code: u8) -> Option<Self> {
        Signal::ALL.into_iter().find(|signal| signal.code() == code)
    }

    /// Returns the signal's name as used in URLs, settings, metrics and messages.
    pub fn name(self) -> &'static str {
        match self {
            Signal::Metrics => "metrics",
            Signal::Logs => "logs",
            Signal::Traces => "traces",
        }
    }
}

impl fmt::Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Signal {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let named = Signal::ALL.into_iter().find(|signal| signal.name() == text);
        named.ok_or_else(|| ParseIdError { text: text.to_owned(), expected: "metrics, logs or traces" })
    }
}

/// An aligned two-hour interval of event time, numbered from the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Window(pub u64);

impl Window {
    /// Length of a window: two hours, in nanoseconds.
    pub const NANOS: u64 = 2 * 3600 * 1_000_000_000;

    /// Returns the time window that contains an event time.
    pub fn of(time_unix_nano: u64) -> Self {
        Window(time_unix_nano / Window::NANOS)
    }

    /// Returns the inclusive start of the time window in Unix nanoseconds.
    pub fn start_unix_nano(self) -> u64 {
        self.0.saturating_mul(Window::NANOS)
    }

    /// Returns the exclusive end of the time window in Unix nanoseconds.
    pub fn end_unix_nano(self) -> u64 {
        self.start_unix_nano().saturating_add(Window::NANOS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_forms_are_stable() {
        assert_eq!(NodeId(17).to_string(), "17");
        assert_eq!("17".parse(), Ok(NodeId(17)));
        assert_eq!(ReplicaId(0xab).to_string(), "000000000000000000000000000000ab");
        assert_eq!("000000000000000000000000000000ab".parse(), Ok(ReplicaId(0xab)));
        assert!("ab".parse::<ReplicaId>().is_err());
        assert!("+00000000000000000000000000000ab".parse::<ReplicaId>().is_err());
        assert!("-1".parse::<NodeId>().is_err());
    }

    #[test]
    fn serialized_forms_round_trip() {
        let id = ReplicaId(u128::MAX - 5);
        let packed = rmp_serde::to_vec_named(&id).expect("serializes");
        assert_eq!(rmp_serde::from_slice::<ReplicaId>(&packed).expect("deserializes"), id);
        let json = serde_json::to_string(&id).expect("serializes");
        assert_eq!(json, "\"fffffffffffffffffffffffffffffffa\"");
        assert_eq!(serde_json::from_str::<ReplicaId>(&json).expect("deserializes"), id);
        assert!(serde_json::from_str::<ReplicaId>("\"fffa\"").is_err());
    }

    #[test]
    fn the_bounds_of_an_out_of_range_window_saturate() {
        let window = Window(u64::MAX);
        assert_eq!((window.start_unix_nano(), window.end_unix_nano()), (u64::MAX, u64::MAX));
    }
}
