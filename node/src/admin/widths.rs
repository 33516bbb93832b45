//! Advises the operator when to change the width of a tenant (`docs/design/cluster.md`).

use std::collections::BTreeMap;

use oteld_cluster::state::ShardLayout;

use super::verdict::ClusterReport;

/// The width that is advised for small tenants.
const SMALL_WIDTH: u32 = 4;
/// Fewer small tenants cost too little for a note.
const SMALL_TENANTS_MIN: usize = 20;
/// A tenant is too narrow if it alone puts this many times the bytes of an average shard on each of its shards.
const IMBALANCE_MAX: u64 = 2;
/// Fewer bytes per shard say too little about a tenant.
const SHARD_BYTES_MIN: u64 = 1 << 30;

/// Returns the notes of the cluster status on widths.
pub(super) fn notes(gathered: &ClusterReport) -> Vec<String> {
    let Some(layout) = gathered.state.layouts().pop() else { return Vec::new() };
    // Unlike the stored bytes, these are known for every tenant, and do not depend on its retention.
    let mut by_tenant = BTreeMap::<&str, u64>::new();
    for (tenant, usage) in gathered.own.values().flat_map(|own| &own.tenants) {
        *by_tenant.entry(tenant).or_default() += usage.received_bytes;
    }
    by_tenant.retain(|_, bytes| *bytes > 0);
    advise(&layout, &by_tenant)
}

/// `by_tenant` has the bytes that the fronts have received since they started.
fn advise(layout: &ShardLayout, by_tenant: &BTreeMap<&str, u64>) -> Vec<String> {
    let total_bytes: u64 = by_tenant.values().sum();
    let shards = layout.shards;
    let mean_bytes = (total_bytes / u64::from(shards)).max(1);
    // The width at which a tenant fills its shards like an average one.
    let fitting = |bytes: u64| bytes.div_ceil(mean_bytes).next_power_of_two().min(shards.into()) as u32;
    let mut notes = Vec::new();
    for (tenant, bytes) in by_tenant {
        let width = layout.widths.of(tenant, shards);
        if width < shards && bytes / u64::from(width) > (IMBALANCE_MAX * mean_bytes).max(SHARD_BYTES_MIN) {
            notes.push(format!(
                "tenant {tenant} sends {} % of the data to {width} of {shards} shards; widen it with \
                 `otelctl shards width {tenant}={}`",
                100 * u128::from(*bytes) / u128::from(total_bytes),
                fitting(*bytes)
            ));
        }
    }

    let by_default = by_tenant.iter().filter(|(tenant, _)| !layout.widths.by_tenant.contains_key(**tenant));
    let (small, large): (Vec<_>, Vec<_>) = by_default.partition(|(_, bytes)| fitting(**bytes) <= SMALL_WIDTH);
    let default_width = layout.widths.of("", shards);
    if small.len() >= SMALL_TENANTS_MIN && default_width >= 4 * SMALL_WIDTH {
        let own =
            String::from_iter(large.iter().map(|(tenant, bytes)| format!(" {tenant}={}", fitting(**bytes))));
        notes.push(format!(
            "{} small tenants use {default_width} shards each, which costs CPU and space; narrow them with \
             `otelctl shards width --default {SMALL_WIDTH}{own}`",
            small.len()
        ));
    }
    notes
}

#[cfg(test)]
mod tests {
    use oteld_types::{Shard, Window};

    use super::*;

    #[test]
    fn advice_ends_once_it_is_followed() {
        let names = Vec::from_iter((0..30).map(|index| format!("team-{index}")));
        let advice = |widths: &str, shop_gib: u64| {
            let mut by_tenant = BTreeMap::from_iter(names.iter().map(|name| (name.as_str(), 1 << 30)));
            by_tenant.insert("shop", shop_gib << 30);
            let widths = widths.parse().unwrap();
            let layout = ShardLayout { from: Window(0), first: Shard(0), shards: 64, widths, is_open: true };
            advise(&layout, &by_tenant).join("\n")
        };
        assert!(
            advice("0", 20).ends_with("`otelctl shards width --default 4 shop=32`"),
            "{}",
            advice("0", 20)
        );
        assert!(advice("4", 20).starts_with("tenant shop sends 40 % of the data to 4 of 64 shards"));
        assert!(advice("4", 20).ends_with("`otelctl shards width shop=32`"));
        assert_eq!(advice("4,shop:32", 20), "");
        assert_eq!(advice("4", 2), "");
    }
}
