//! The destinations of alerts, and the silences.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::ClusterState;
use super::tenants::check_text;
use crate::command::{Applied, Rejected};

const ITEM_BYTES_MAX: usize = 4 << 10;
/// Maximum size of the items of one kind in all tenants. Every node saves them with each change of the metadata.
const KIND_BYTES_MAX: usize = 8 << 20;

pub type AlertingItems = BTreeMap<AlertingKey, AlertingItem>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AlertingKey {
    pub tenant: String,
    pub kind: AlertingKind,
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlertingKind {
    Destination,
    Silence,
}

/// A JSON document, which the metadata does not interpret. It can have secrets, so its `Debug` output omits it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertingItem(pub String);

impl fmt::Debug for AlertingItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AlertingItem(..)")
    }
}

impl AlertingKind {
    pub fn name(self) -> &'static str {
        match self {
            AlertingKind::Destination => "destination",
            AlertingKind::Silence => "silence",
        }
    }

    /// Returns the number of items that one tenant can have.
    pub fn count_max(self) -> usize {
        match self {
            AlertingKind::Destination => 20,
            AlertingKind::Silence => 100,
        }
    }
}

impl ClusterState {
    /// Yields a tenant's items of one kind, by name.
    pub fn alerting_items_of<'a>(
        &'a self,
        tenant: &'a str,
        kind: AlertingKind,
    ) -> impl Iterator<Item = (&'a AlertingKey, &'a AlertingItem)> {
        let first = AlertingKey { tenant: tenant.to_owned(), kind, name: String::new() };
        self.alerting_items
            .range(first..)
            .take_while(move |(key, _)| key.tenant == tenant && key.kind == kind)
    }

    pub(super) fn set_alerting_item(
        &mut self,
        key: AlertingKey,
        expect: Option<AlertingItem>,
        to: Option<AlertingItem>,
    ) -> Result<Applied, Rejected> {
        let what = format!("the {}", key.kind.name());
        check_text("tenant", &key.tenant)?;
        check_text(&what, &key.name)?;
        let current = self.alerting_items.get(&key);
        if current == to.as_ref() {
            return Ok(Applied::Unchanged);
        }
        if current != expect.as_ref() {
            return Err(Rejected::Differs { what: format!("{what} {:?}", key.name), actual: None });
        }
        match to {
            Some(item) => {
                if let Some(reason) = self.exceeded_alerting_limit(&key, &item) {
                    return Err(Rejected::Invalid(what, reason));
                }
                self.alerting_items.insert(key, item)
            }
            None => self.alerting_items.remove(&key),
        };
        Ok(Applied::Done)
    }

    fn exceeded_alerting_limit(&self, key: &AlertingKey, item: &AlertingItem) -> Option<String> {
        let count = self.alerting_items_of(&key.tenant, key.kind).filter(|(other, _)| *other != key).count();
        let others = self.alerting_items.iter().filter(|(other, _)| other.kind == key.kind && *other != key);
        let bytes = others.map(|(_, other)| other.0.len()).sum::<usize>() + item.0.len();
        if item.0.len() > ITEM_BYTES_MAX {
            Some(format!("it exceeds {} KiB", ITEM_BYTES_MAX >> 10))
        } else if count >= key.kind.count_max() {
            Some(format!("a tenant can have {}; remove one first", key.kind.count_max()))
        } else if bytes > KIND_BYTES_MAX {
            Some(format!("those of all tenants can take {} MiB; remove unused ones", KIND_BYTES_MAX >> 20))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_needs_the_current_item_and_space_of_its_tenant() {
        let mut state = ClusterState::default();
        let mut set = |tenant: &str, kind, name: usize, expect: Option<&str>, to: Option<&str>| {
            let key = AlertingKey { tenant: tenant.into(), kind, name: name.to_string() };
            let [expect, to] = [expect, to].map(|text| text.map(|text| AlertingItem(text.into())));
            state.set_alerting_item(key, expect, to).ok()
        };
        let kind = AlertingKind::Destination;
        for name in 0..kind.count_max() {
            assert_eq!(set("a", kind, name, None, Some("password")), Some(Applied::Done));
        }
        assert_eq!(set("a", kind, 0, None, Some("password")), Some(Applied::Unchanged), "a retry succeeds");
        assert_eq!(set("a", kind, 0, None, Some("2")), None);
        assert_eq!(set("a", kind, 0, Some("password"), Some("2")), Some(Applied::Done));
        assert_eq!(set("a", kind, 0, Some("2"), Some(&"x".repeat(ITEM_BYTES_MAX + 1))), None);
        assert_eq!(set("a", kind, 99, None, Some("1")), None);
        assert_eq!(set("a", AlertingKind::Silence, 99, None, Some("1")), Some(Applied::Done));
        assert_eq!(set("ab", kind, 99, None, Some("1")), Some(Applied::Done));
        assert_eq!(set("a", kind, 0, Some("2"), None), Some(Applied::Done));
        assert_eq!(state.alerting_items_of("a", kind).count(), kind.count_max() - 1);
        assert!(!format!("{state:?}").contains("password"));
    }
}
