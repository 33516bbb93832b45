//! Recognizes the ids of events and users among the attributes of a series.
//!
//! Many values alone are no fault: status codes, partitions and containers are numerous, but do not grow with the traffic.

use oteld_columnar::model::{AnyValue, Series};
use xxhash_rust::xxh3::xxh3_64;

/// An attribute with one of these words in its key, or of a metric that starts with one, identifies a long-lived object.
const INFRASTRUCTURE: &[&str] = &[
    "cgroup",
    "cluster",
    "commit",
    "container",
    "dcgm",
    "device",
    "digest",
    "disk",
    "flink",
    "gpu",
    "host",
    "image",
    "instance",
    "k8s",
    "kafka",
    "kube",
    "kubelet",
    "mountpoint",
    "node",
    "pod",
    "process",
    "revision",
    "system",
    "tenant",
    "version",
    "volume",
    "worker",
];

/// In a key that ends with one of these words and `id`, any value is an id.
const EVENTS: &[&str] =
    &["call", "customer", "event", "message", "order", "request", "session", "transaction", "user"];

/// The minimum length of a random word. The last group of a UUID has this length.
const RANDOM_CHARS_MIN: usize = 12;
/// A word that is not hexadecimal is random if it changes this often between letters and digits.
const RANDOM_CHANGES_MIN: usize = 5;

/// Yields the key of each attribute that has an id, and the hash of its value.
pub(super) fn of(series: &Series) -> impl Iterator<Item = (&str, u64)> {
    let is_exempt = words(&series.metric.name).next().is_some_and(is_infrastructure);
    let attributes = series.attributes.iter().filter(move |_| !is_exempt);
    attributes.filter_map(|(key, value)| {
        let hash = match value {
            AnyValue::String(text) if is_event_key(key) || has_id(text) => xxh3_64(text.as_bytes()),
            AnyValue::Int(number) if is_event_key(key) => xxh3_64(&number.to_le_bytes()),
            _ => return None,
        };
        (!words(key).any(is_infrastructure)).then_some((key, hash))
    })
}

fn words(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    text.split(|character: char| !character.is_ascii_alphanumeric()).filter(|word| !word.is_empty())
}

fn is_infrastructure(word: &str) -> bool {
    INFRASTRUCTURE.iter().any(|known| known.eq_ignore_ascii_case(word))
}

fn is_event_key(key: &str) -> bool {
    let subject = ["id", "Id", "ID"].into_iter().find_map(|suffix| key.strip_suffix(suffix));
    let last_word = subject.and_then(|subject| words(subject).next_back());
    last_word.is_some_and(|word| EVENTS.iter().any(|known| known.eq_ignore_ascii_case(word)))
}

/// Returns whether a value has a random word, or is a path such as `/users/4711`. Short numbers can be versions.
fn has_id(text: &str) -> bool {
    let is_number = |segment: &str| segment.len() > 2 && segment.bytes().all(|byte| byte.is_ascii_digit());
    // The decimals of a bucket bound look random.
    let is_fraction = || text.contains('.') && text.parse::<f64>().is_ok();
    text.split('/').skip(1).any(is_number) || (words(text).any(is_random) && !is_fraction())
}

fn is_random(word: &str) -> bool {
    let changes =
        word.as_bytes().windows(2).filter(|pair| pair[0].is_ascii_digit() != pair[1].is_ascii_digit());
    word.len() >= RANDOM_CHARS_MIN
        && (word.bytes().all(|byte| byte.is_ascii_hexdigit()) || changes.count() >= RANDOM_CHANGES_MIN)
}
