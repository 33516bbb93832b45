//! How the parts of Prometheus remote write that OpenTelemetry lacks are stored (`docs/design/ingest.md`). The
//! decoder writes these representations and PromQL reads them, so they must never change.

use super::{Attributes, Metric, MetricKind};

/// The attribute of an auxiliary series that names its metric or metric family.
pub const NAME_KEY: &str = "__name__";

/// The keys of a declared type and unit. They are in [`Metric::metadata`] of a series from remote write 2.0, where they do
/// not affect its id, and in the attributes of an [`Auxiliary::Metadata`] series.
pub const TYPE_KEY: &str = "prometheus.metadata.type";
pub const UNIT_KEY: &str = "prometheus.metadata.unit";
/// The attribute of an [`Auxiliary::Metadata`] series that has the help text.
pub const HELP_KEY: &str = "prometheus.metadata.help";

/// A kind of series for items that arrive without a sample. Its metric has no name, so no selector matches it, and no
/// client can write it directly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Auxiliary {
    /// Has the labels of an ordinary series, and one point without a value for each of its exemplars.
    Exemplars,
    /// Describes a metric family, and has a point for each request that declared it.
    Metadata,
}

impl Auxiliary {
    /// Returns `None` for an ordinary metric.
    pub fn of(metric: &Metric) -> Option<Self> {
        let is_match = |kind: &Self| metric.name.is_empty() && *metric.unit == *kind.unit();
        [Self::Exemplars, Self::Metadata].into_iter().find(is_match)
    }

    /// Returns the metric that all series of this kind share.
    pub fn metric(self) -> Metric {
        Metric { unit: self.unit().into(), metadata: Attributes::default(), ..untyped_metric("") }
    }

    fn unit(self) -> &'static str {
        match self {
            Self::Exemplars => "{exemplar}",
            Self::Metadata => "{metadata}",
        }
    }
}

/// Returns the metric of a remote-written series: a gauge of type `unknown`, whose name PromQL does not translate.
pub fn untyped_metric(name: &str) -> Metric {
    let metadata = [("prometheus.type", "unknown")].into_iter().collect();
    let (unit, description) = Default::default();
    Metric { name: name.into(), unit, description, kind: MetricKind::Gauge, metadata }
}

/// Bit 31 of a point's flags, which OTLP reserves: bits 1 to 30 identify the sender as an [`HaReplica`], or are a revision.
/// Of two points with one key, that with the greater number in these bits wins.
pub const FLAG_HA_REPLICA: u32 = 1 << 31;

/// The greatest revision of a rule's sample. All replicas have greater numbers.
const REVISION_MAX: u32 = (1 << 11) - 1;

/// Returns the flags with which a rule's sample replaces those with a lower `revision`, and those without one.
#[inline]
pub fn revision_flags(revision: u32) -> u32 {
    FLAG_HA_REPLICA | revision.min(REVISION_MAX) << 1
}

/// One of several Prometheus servers that send the same series. Queries prefer the greatest one. The default is the
/// least, and stands for a sender without a replica label.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HaReplica(u32);

impl HaReplica {
    /// Hashes the value of a replica label to 30 bits. Names that differ only in their last character never collide, and
    /// get nearby numbers, which keeps the flags column small.
    pub fn named(name: &[u8]) -> Self {
        let hash =
            name.iter().fold(0_u32, |hash, byte| hash.wrapping_mul(65_599).wrapping_add((*byte).into()));
        let flags = FLAG_HA_REPLICA | !hash << 1;
        HaReplica(if flags > revision_flags(REVISION_MAX) { flags } else { flags | 1 << 30 })
    }

    #[inline]
    pub fn of_flags(flags: u32) -> Self {
        HaReplica(if flags & !1 > revision_flags(REVISION_MAX) { flags & !1 } else { 0 })
    }

    /// Returns the bits to set in the flags of this replica's points.
    #[inline]
    pub fn flags(self) -> u32 {
        self.0
    }
}
