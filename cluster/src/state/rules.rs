//! The files of alerting and recording rules.

use std::collections::BTreeMap;

use bytes::Bytes;
use oteld_types::policy::CONSOLE_FILE_PREFIX;

use super::ClusterState;
use super::tenants::check_text;
use crate::command::{Applied, Rejected};

/// Maximum compressed size of all rule files. Every node saves them with each change of the metadata.
const RULE_BYTES_MAX: usize = 8 << 20;
/// The limits on the files that users create in the console: per tenant, and for all tenants, which leaves space for
/// administrators.
const CONSOLE_FILES_MAX: usize = 100;
const CONSOLE_TENANT_BYTES_MAX: usize = 128 << 10;
const CONSOLE_BYTES_MAX: usize = 6 << 20;

/// The compressed groups of each file, by tenant and file name.
pub type RuleFiles = BTreeMap<(String, String), Bytes>;

/// What the files of the console take.
#[derive(Default)]
struct ConsoleUsage {
    tenant_files: usize,
    tenant_bytes: usize,
    bytes: usize,
}

impl ConsoleUsage {
    fn of(files: &RuleFiles, tenant: &str) -> Self {
        let mut usage = ConsoleUsage::default();
        for ((owner, _), content) in
            files.iter().filter(|((_, name), _)| name.starts_with(CONSOLE_FILE_PREFIX))
        {
            usage.bytes += content.len();
            if owner == tenant {
                usage.tenant_files += 1;
                usage.tenant_bytes += content.len();
            }
        }
        usage
    }

    /// Describes a limit that is exceeded by more than `before`. Version 0.1.0 may have left too many files.
    fn exceeded_limit(&self, before: &Self) -> Option<String> {
        if self.tenant_files > CONSOLE_FILES_MAX.max(before.tenant_files) {
            Some(format!("a tenant can create {CONSOLE_FILES_MAX} alerts and SLOs this way"))
        } else if self.tenant_bytes > CONSOLE_TENANT_BYTES_MAX.max(before.tenant_bytes) {
            Some(format!(
                "the alerts and SLOs that a tenant creates this way can take {} KiB",
                CONSOLE_TENANT_BYTES_MAX >> 10
            ))
        } else if self.bytes > CONSOLE_BYTES_MAX.max(before.bytes) {
            Some(format!(
                "the alerts and SLOs that all tenants create this way can take {} MiB",
                CONSOLE_BYTES_MAX >> 20
            ))
        } else {
            None
        }
    }
}

impl ClusterState {
    /// Checks that each file in `expect` has that content, or already its new one, as after a retry.
    pub(super) fn compare_rule_files(
        &self,
        tenant: &str,
        changes: &BTreeMap<String, Option<Bytes>>,
        expect: BTreeMap<String, Option<Bytes>>,
    ) -> Result<(), Rejected> {
        for (name, expected) in expect {
            let current = self.rule_files.get(&(tenant.to_owned(), name.clone())).cloned();
            if current != expected && Some(&current) != changes.get(&name) {
                return Err(Rejected::Differs { what: format!("the rule file {name:?}"), actual: None });
            }
        }
        Ok(())
    }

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
        let [before, after] = [&self.rule_files, &files].map(|files| ConsoleUsage::of(files, tenant));
        if let Some(limit) = after.exceeded_limit(&before).filter(|_| !self.has_first_rules()) {
            return invalid(format!("{limit}; delete one, or load a file with `otelctl rules load`"));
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
    fn console_files_are_limited_per_tenant_and_leave_space_for_administrators() {
        let mut state = ClusterState { feature_level: 2, ..ClusterState::default() };
        let mut set = |tenant: usize, name: String, bytes: usize| {
            state.set_rule_files(&tenant.to_string(), [(name, Some(vec![1; bytes].into()))].into()).is_ok()
        };
        let console = |number: usize| format!("{CONSOLE_FILE_PREFIX}{number}");
        assert_eq!((0..400).filter(|number| set(0, console(*number), 10)).count(), CONSOLE_FILES_MAX);
        assert!(set(0, console(0), 20) && !set(0, console(0), CONSOLE_TENANT_BYTES_MAX));
        let tenants = (1..100).filter(|tenant| set(*tenant, console(0), CONSOLE_TENANT_BYTES_MAX)).count();
        assert_eq!(tenants, CONSOLE_BYTES_MAX / CONSOLE_TENANT_BYTES_MAX - 1);
        assert!(set(0, "admin.yaml".to_owned(), 1 << 20));
    }

    #[test]
    fn files_beyond_the_limit_of_the_console_can_still_be_changed() {
        let mut state = ClusterState { feature_level: 1, ..ClusterState::default() };
        let file =
            |number: usize, byte: u8| (format!("{CONSOLE_FILE_PREFIX}{number}"), Some(vec![byte].into()));
        state.set_rule_files("shop", (0..150).map(|number| file(number, 1)).collect()).unwrap();
        state.feature_level = 2;
        state.set_rule_files("shop", [file(0, 2)].into()).unwrap();
        state.set_rule_files("shop", [file(150, 1)].into()).unwrap_err();
    }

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
