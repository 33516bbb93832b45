//! Consistent probability sampling, and its encoding in a span's `tracestate`.
//!
//! The scheme is that of OpenTelemetry ("TraceState: Probability Sampling"): a span is kept if a 56-bit random number of
//! its trace is at least a rejection threshold. oteld takes that number from a hash of the whole trace id instead of its
//! last 56 bits, which some SDKs' samplers also use. Its decisions are therefore independent of theirs.

use xxhash_rust::xxh3::xxh3_64_with_seed;

const BITS: u32 = 56;
const RANGE: u64 = 1 << BITS;
const HEX_DIGITS: usize = 14;

/// The `tracestate` keys of OpenTelemetry's samplers and of head sampling.
const SDK_KEY: &str = "ot";
const HEAD_KEY: &str = "oteld";

/// The independent random numbers of a trace. The values are hash seeds; changing one would split traces in an upgrade.
#[derive(Clone, Copy)]
enum Draw {
    Head = 1,
    Tail = 2,
    Rounding = 3,
}

impl Draw {
    fn of(self, trace_id: &[u8; 16]) -> u64 {
        xxh3_64_with_seed(trace_id, self as u64) >> (u64::BITS - BITS)
    }
}

/// A rejection threshold from 0, which keeps every trace, to 2^56, which keeps none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Threshold(u64);

impl Threshold {
    /// Converts a probability from 0 to 1.
    pub fn of(probability: f64) -> Self {
        Threshold(RANGE.saturating_sub((probability * RANGE as f64).round() as u64))
    }

    pub fn to_le_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }

    fn probability(self) -> f64 {
        (RANGE - self.0) as f64 / RANGE as f64
    }

    pub fn keeps_at_head(self, trace_id: &[u8; 16]) -> bool {
        Draw::Head.of(trace_id) >= self.0
    }

    pub(crate) fn keeps_at_tail(self, trace_id: &[u8; 16]) -> bool {
        Draw::Tail.of(trace_id) >= self.0
    }

    /// Returns the `tracestate` of a span that head sampling kept with this threshold. A higher threshold of an
    /// earlier oteld cluster is preserved.
    pub fn record_in(self, tracestate: &str) -> String {
        let digits = format!("{:0HEX_DIGITS$x}", self.max(TraceState::parse(tracestate).head).0);
        let own = format!("{HEAD_KEY}=th:{}", &digits[..digits.trim_end_matches('0').len().max(1)]);
        let others = tracestate.split(',').map(str::trim);
        let others = others.filter(|member| member.split_once('=').is_some_and(|(key, _)| key != HEAD_KEY));
        others.fold(own, |all, member| all + "," + member)
    }
}

/// The sampling decisions that a span's `tracestate` records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TraceState {
    sdk: Threshold,
    /// Replaces the last 56 bits of the trace id for `sdk`.
    sdk_randomness: Option<u64>,
    head: Threshold,
}

impl TraceState {
    /// Parses a W3C `tracestate`. Malformed entries are ignored.
    pub fn parse(tracestate: &str) -> Self {
        let mut state = TraceState::default();
        for (key, fields) in tracestate.split(',').filter_map(|member| member.trim().split_once('=')) {
            for (name, digits) in fields.split(';').filter_map(|field| field.split_once(':')) {
                match (key, name, parse_hex(digits)) {
                    (SDK_KEY, "th", Some(value)) => state.sdk = Threshold(value),
                    (SDK_KEY, "rv", value) if digits.len() == HEX_DIGITS => state.sdk_randomness = value,
                    (HEAD_KEY, "th", Some(value)) => state.head = Threshold(value),
                    _ => {}
                }
            }
        }
        state
    }

    /// Returns the number of spans that a stored span represents: the inverse of its sampling probability, rounded up or
    /// down by trace so that the mean is exact. A threshold that would have dropped the span is ignored.
    #[inline]
    pub fn weight(&self, trace_id: &[u8; 16]) -> u32 {
        if *self == TraceState::default() {
            return 1;
        }
        let randomness = self.sdk_randomness.unwrap_or(u128::from_be_bytes(*trace_id) as u64 % RANGE);
        let sdk = if randomness >= self.sdk.0 { self.sdk.probability() } else { 1.0 };
        let head = if self.head.keeps_at_head(trace_id) { self.head.probability() } else { 1.0 };
        (1.0 / (sdk * head) + Draw::Rounding.of(trace_id) as f64 / RANGE as f64) as u32
    }
}

/// Parses up to 14 hexadecimal digits, padded with zeros on the right.
fn parse_hex(digits: &str) -> Option<u64> {
    let padding = HEX_DIGITS
        .checked_sub(digits.len())
        .filter(|_| digits.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
    Some(u64::from_str_radix(digits, 16).ok()? << (4 * padding))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn weights_follow_valid_thresholds() {
        let low = 1_u128.to_be_bytes();
        let high = u128::MAX.to_be_bytes();
        for (tracestate, id, weight) in [
            ("", high, 1),
            ("ot=th:0", high, 1),
            ("ot=th:8", high, 2),
            ("a=b, ot=x:y;th:c", high, 4),
            ("ot=th:8", low, 1),
            ("ot=th:8;rv:f0000000000000", low, 2),
            ("ot=rv:10000000000000;th:8", high, 1),
            ("ot=th:+8", high, 1),
            ("ot=th:800000000000000", high, 1),
            ("other=th:8", high, 1),
        ] {
            assert_eq!(TraceState::parse(tracestate).weight(&id), weight, "{tracestate}");
        }
        assert_eq!(Threshold::of(0.5).record_in(""), "oteld=th:8");
        assert_eq!(Threshold::of(0.5).record_in("ot=th:8, oteld=th:c"), "oteld=th:c,ot=th:8");
    }

    #[test]
    fn the_decisions_of_stored_traces_never_change() {
        let kept = |keeps: fn(Threshold, &[u8; 16]) -> bool| {
            (0..32)
                .map(|id: u32| u32::from(keeps(Threshold::of(0.5), &u128::from(id).to_be_bytes())) << id)
                .sum::<u32>()
        };
        assert_eq!(
            [kept(Threshold::keeps_at_head), kept(Threshold::keeps_at_tail)],
            [0xf54a_ee12, 0xf5f1_7d7f]
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Consecutive ids are the worst case for a sampler that does not hash them.
        #[test]
        fn the_weights_of_the_kept_traces_estimate_their_total(first: u64, probability in 0.01..1.0_f64) {
            let threshold = Threshold::of(probability);
            let total = 50_000.0;
            let state = TraceState::parse(&threshold.record_in("a=b"));
            let ids = (0..total as u128).map(|offset| (u128::from(first) + offset).to_be_bytes());
            let estimate: u32 = ids.filter(|id| threshold.keeps_at_head(id)).map(|id| state.weight(&id)).sum();
            let deviation = (total / probability).sqrt();
            prop_assert!((f64::from(estimate) - total).abs() < 7.0 * deviation, "{estimate}");
        }
    }

    proptest! {
        #[test]
        fn no_tracestate_makes_a_span_count_less_than_once(text in "((ot|oteld|é)=((th|rv):[0-9af+é]{0,15};?)*,?)*", id: [u8; 16]) {
            prop_assert!(TraceState::parse(&text).weight(&id) >= 1);
            prop_assert!(TraceState::parse(&Threshold::of(0.5).record_in(&text)).head >= Threshold::of(0.5));
            prop_assert!(Threshold::of(1.0).keeps_at_head(&id) && !Threshold::of(0.0).keeps_at_head(&id));
        }
    }
}
