//! Tells the retries of log records and deltas from their repeats (PROTOCOL, F4).
//!
//! These rows have no natural key: a program can log one line twice, and two replicas can count the same. A row is
//! therefore identified by the smallest part of its request that no sender produces twice: the row itself, the *block* of
//! its resource, or the whole request. If a sender can repeat even the whole request, every attempt is stored.

mod deltas;
mod records;
mod writers;

use oteld_columnar::batch::WriteRows;
use oteld_columnar::model::RequestId;
use oteld_types::policy::Redactor;

pub(crate) use self::deltas::{DELTA_BYTES, PointBlock};
pub(crate) use self::records::{FINGERPRINT_BYTES, Fingerprint};
pub(crate) use self::writers::separate_writers;

const SECOND_NANOS: u64 = 1_000_000_000;
const MILLISECOND_NANOS: u64 = 1_000_000;

/// The variant of a request whose rows have other keys than in version 0.2.0, which may have stored an earlier attempt.
pub const CONTENT_VARIANT: u64 = u64::from_be_bytes(*b"contents");

/// What a sender states about its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Declaration {
    Nothing,
    /// It has an idempotency key, so it is not a copy of a request with another key or none.
    IdempotencyKey,
    /// It has all log records of each stream and timestamp that it contains.
    CompleteTimestamps,
}

/// The inputs of [`Evidence::identify`] besides the rows.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    /// The hash of the idempotency key or of the body.
    pub request: RequestId,
    /// A random number, which differs between the attempts of a request.
    pub nonce: u64,
    pub declaration: Declaration,
    /// If false, the rows of OTLP get the identities that a front of version 0.2.0 gives to a first attempt.
    pub identifies_content: bool,
}

/// What the decoder has noted about the rows of a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Evidence(pub(crate) Notes);

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Notes {
    /// Spans and remote-written samples have natural keys.
    #[default]
    None,
    /// One fingerprint per log record of OTLP.
    Records(Vec<Fingerprint>),
    /// The same for Loki push, whose clients append newer entries to the blocks that they resend.
    Entries(Vec<Fingerprint>),
    Points(Vec<PointBlock>),
}

/// How the rows of a request were identified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// By their natural keys or by the request id, as they were decoded.
    Request,
    /// Some of them by their content.
    Content,
    /// By the nonce, because a sender can repeat the request.
    Attempt { nonce: u64 },
}

impl Identity {
    /// Returns a number that must be mixed into the request id. Replicas would otherwise take the request for an earlier
    /// one, whose rows have other keys (PROTOCOL, failure 8).
    pub fn variant(self) -> u64 {
        match self {
            Identity::Request => 0,
            Identity::Content => CONTENT_VARIANT,
            Identity::Attempt { nonce } => nonce,
        }
    }
}

/// Replaces a hash of unredacted text by one that takes the tenant's secret key to compute. Otherwise, a reader of the stored
/// hash could test guesses of that text.
pub fn conceal(redactor: &Redactor, hash: u128) -> u128 {
    u128::from_str_radix(&redactor.hash(&hash.to_le_bytes()), 16).expect("a hash has 32 hexadecimal digits")
}

impl Evidence {
    /// [Conceals](conceal) the hashes of the pushed entries that redaction has changed. The others keep their identities, whatever
    /// the rules and the key are.
    pub fn conceal(&mut self, redactor: &Redactor) {
        if let Notes::Entries(entries) = &mut self.0 {
            for entry in entries.iter_mut().filter(|entry| entry.has_secret) {
                entry.hash = conceal(redactor, entry.hash.into()) as u64;
            }
        }
    }

    /// Sets the deduplication keys of `rows`, which must be as they were decoded.
    pub fn identify(&self, rows: &mut WriteRows, attempt: Attempt) -> Identity {
        match (&self.0, rows) {
            (Notes::Records(fingerprints), WriteRows::Records(rows)) => {
                records::identify_records(rows, fingerprints, attempt)
            }
            (Notes::Entries(fingerprints), WriteRows::Records(rows)) => {
                records::identify_entries(rows, fingerprints, attempt)
            }
            (Notes::Points(blocks), WriteRows::Points(rows)) => deltas::identify(rows, blocks, attempt),
            _ => Identity::Request,
        }
    }
}

/// Detects whether a clock that is finer than seconds has advanced. It does not pass the same two times again. Whole
/// seconds prove nothing, because replicas that follow one schedule pass them together.
#[derive(Clone, Copy, Default)]
struct Readings {
    first_unix_nano: u64,
    has_two_times: bool,
    has_fraction: bool,
}

impl Readings {
    fn of(times_unix_nano: impl IntoIterator<Item = u64>) -> Self {
        let mut clock = Readings::default();
        for time in times_unix_nano {
            clock.read(time);
        }
        clock
    }

    /// Ignores 0, which stands for a missing time.
    fn read(&mut self, time_unix_nano: u64) {
        if self.first_unix_nano == 0 {
            self.first_unix_nano = time_unix_nano;
        }
        self.has_two_times |= time_unix_nano != 0 && time_unix_nano != self.first_unix_nano;
        self.has_fraction |= !time_unix_nano.is_multiple_of(SECOND_NANOS);
    }

    fn has_advanced(self) -> bool {
        self.has_two_times && self.has_fraction
    }
}
