//! The saved views and boards of the console.

use std::collections::BTreeMap;

use super::ClusterState;
use super::tenants::check_text;
use crate::command::{Applied, Rejected};

/// Maximum size of the items of all tenants. Every node saves them with each change of the metadata.
const SAVED_BYTES_MAX: usize = 8 << 20;
/// The limits of one tenant, whose users must not exhaust the space of the others.
const TENANT_BYTES_MAX: usize = 512 << 10;
const TENANT_ITEMS_MAX: usize = 200;

/// The JSON document of each item, by tenant and name.
pub type SavedItems = BTreeMap<(String, String), String>;

impl ClusterState {
    /// Yields the names and documents of a tenant's items.
    pub fn saved_items_of<'a>(&'a self, tenant: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let from_tenant = self.saved_items.range((tenant.to_owned(), String::new())..);
        from_tenant
            .map_while(move |((owner, name), document)| (owner == tenant).then_some((&**name, &**document)))
    }

    pub(super) fn set_saved_item(
        &mut self,
        key: (String, String),
        expect: Option<String>,
        to: Option<String>,
    ) -> Result<Applied, Rejected> {
        let (tenant, name) = &key;
        check_text("tenant", tenant)?;
        check_text("the view or board", name)?;
        let current = self.saved_items.get(&key);
        if current == to.as_ref() {
            return Ok(Applied::Unchanged);
        }
        if current != expect.as_ref() {
            return Err(Rejected::Differs { what: format!("the view or board {name:?}"), actual: None });
        }
        let Some(document) = to else {
            self.saved_items.remove(&key);
            return Ok(Applied::Done);
        };
        let others = Vec::from_iter(self.saved_items_of(tenant).filter(|(other, _)| other != name));
        let tenant_bytes = others.iter().map(|(_, other)| other.len()).sum::<usize>() + document.len();
        let all_bytes = self.saved_items.values().map(String::len).sum::<usize>() + document.len();
        let exceeded = if others.len() >= TENANT_ITEMS_MAX || tenant_bytes > TENANT_BYTES_MAX {
            format!("a tenant can save {TENANT_ITEMS_MAX} items with {} KiB", TENANT_BYTES_MAX >> 10)
        } else if all_bytes - current.map_or(0, String::len) > SAVED_BYTES_MAX {
            format!("all tenants together can save {} MiB", SAVED_BYTES_MAX >> 20)
        } else {
            self.saved_items.insert(key, document);
            return Ok(Applied::Done);
        };
        Err(Rejected::Invalid("the view or board".to_owned(), format!("{exceeded}; delete unused ones")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_needs_the_current_document_and_space_of_its_tenant() {
        let mut state = ClusterState::default();
        let mut set = |tenant: &str, name: &str, expect: Option<&str>, to: Option<&str>| {
            state
                .set_saved_item((tenant.into(), name.into()), expect.map(Into::into), to.map(Into::into))
                .ok()
        };
        assert_eq!(set("a", "x", None, Some("1")), Some(Applied::Done));
        assert_eq!(set("a", "x", None, Some("1")), Some(Applied::Unchanged), "a retry succeeds");
        assert_eq!(set("a", "x", None, Some("2")), None);
        assert_eq!(set("a", "x", Some("2"), None), None);
        let large = "0".repeat(TENANT_BYTES_MAX);
        assert_eq!(set("a", "y", None, Some(&large)), None);
        assert_eq!(set("ab", "y", None, Some(&large)), Some(Applied::Done));
        assert_eq!(set("a", "x", Some("1"), Some(&large)), Some(Applied::Done));
        assert_eq!(set("a", "x", Some(&large), None), Some(Applied::Done));
        assert_eq!((state.saved_items_of("a").count(), state.saved_items_of("ab").count()), (0, 1));
    }
}
