//! The files of alerting and recording rules.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::ClusterState;
use super::tenants::check_text;
use crate::command::{Applied, Rejected};

/// Maximum compressed size of all rule files. Every node saves them with each change of the metadata.
const RULE_BYTES_MAX: usize = 8 << 20;

/// The compressed groups of each file, by tenant and file name.
pub type RuleFiles = BTreeMap<(String, String), Bytes>;

impl ClusterState {
    pub(super) fn set_rule_files(
        &mut self,
        tenant: &str,
        changes: BTreeMap<String, Option<Bytes>>,
    ) -> Result<Applied, Rejected> {
        check_text("tenant", tenant)?;
        let invalid = |reason| Err(Rejected::Invalid("the rule file".to_owned(), reason));
        let mut files = self.rule_files.clone();
        for (name, content) in changes {
            check_text("the rule file", &name)?;
            match content {
                Some(content) if content.is_empty() => return invalid("it has no content".to_owned()),
                Some(content) => files.insert((tenant.to_owned(), name), content),
                None => files.remove(&(tenant.to_owned(), name)),
            };
        }
        if files.values().map(Bytes::len).sum::<usize>() > RULE_BYTES_MAX {
            let mib = RULE_BYTES_MAX >> 20;
            return invalid(format!(
                "the compressed rules of all tenants would exceed {mib} MiB; delete unused files"
            ));
        }
        if files == self.rule_files {
            return Ok(Applied::Unchanged);
        }
        self.rule_files = files;
        Ok(Applied::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_applies_entirely_or_not_at_all() {
        let mut state = ClusterState::default();
        let mut set = |files: &[(&str, Option<usize>)]| {
            let files = files
                .iter()
                .map(|(name, bytes)| (name.to_string(), bytes.map(|bytes| vec![1; bytes].into())));
            (state.set_rule_files("shop", files.collect()).ok(), state.rule_files.len())
        };
        assert_eq!(set(&[("a", Some(1)), ("b", Some(1))]), (Some(Applied::Done), 2));
        assert_eq!(set(&[("a", None), ("c", Some(RULE_BYTES_MAX))]), (None, 2));
        assert_eq!(set(&[("a", Some(1))]), (Some(Applied::Unchanged), 2));
        assert_eq!(set(&[("a", None)]), (Some(Applied::Done), 1));
    }
}
