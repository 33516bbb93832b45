//! Tenants and named settings.

use oteld_types::Signal;

use super::{ClusterState, Limits, retention};
use crate::command::{Applied, Rejected};
use crate::retention::parse_retention;

/// Maximum length of a setting name, setting value or tenant name, in bytes.
pub(super) const TEXT_LENGTH_MAX: usize = 4096;

impl ClusterState {
    /// Returns the tenant's limits, or the defaults if none are set.
    pub fn limits(&self, tenant: &str) -> Limits {
        self.tenants.get(tenant).map(|entry| entry.limits.clone()).unwrap_or_default()
    }

    pub(super) fn set_limits(
        &mut self,
        tenant: String,
        expect: &Limits,
        limits: Limits,
    ) -> Result<Applied, Rejected> {
        check_text("tenant", &tenant)?;
        let known = self.limits(&tenant);
        if known == limits {
            return Ok(Applied::Unchanged);
        }
        if known != *expect {
            return Err(Rejected::Differs { what: format!("limits of tenant {tenant}"), actual: None });
        }
        // The tenant's own retention floors apply from now on, so start them at the floors that it has.
        // An existing override keeps its floor, which may be lower.
        let is_new = |signal: &&Signal| !known.retention_seconds.contains_key(signal);
        let signals = limits.retention_seconds.keys().filter(is_new);
        let floors = Vec::from_iter(signals.map(|signal| (*signal, self.floor(&tenant, *signal))));
        let has_metrics = |limits: &Limits| limits.retention_seconds.contains_key(&Signal::Metrics);
        if has_metrics(&known) && !has_metrics(&limits) {
            self.end_metrics_override(&tenant);
        }
        let entry = self.tenants.entry(tenant).or_default();
        entry.floors.extend(floors);
        entry.size_expiry = entry.size_expiry.filter(|_| limits.bytes_max == known.bytes_max);
        entry.limits = limits;
        Ok(Applied::Done)
    }

    pub(super) fn set_setting(
        &mut self,
        name: String,
        expect: Option<String>,
        to: Option<String>,
    ) -> Result<Applied, Rejected> {
        check_text("setting", &name)?;
        if to.as_ref().is_some_and(|value| value.len() > TEXT_LENGTH_MAX) {
            let reason = format!("its value is longer than {TEXT_LENGTH_MAX} bytes");
            return Err(Rejected::Invalid(name, reason));
        }
        if let (Some(_), Some(value)) = (retention::signal_of(&name), &to) {
            parse_retention(value).map_err(|error| Rejected::Invalid(name.clone(), error.to_string()))?;
        }
        let actual = self.options.get(&name);
        if actual == to.as_ref() {
            return Ok(Applied::Unchanged);
        }
        if actual != expect.as_ref() && !oteld_env::mutant("compare-and-set-ignores-expect") {
            return Err(Rejected::Differs { actual: actual.cloned(), what: name });
        }
        match to {
            Some(value) => self.options.insert(name, value),
            None => self.options.remove(&name),
        };
        Ok(Applied::Done)
    }
}

pub(super) fn check_text(what: &str, text: &str) -> Result<(), Rejected> {
    if text.is_empty() || text.len() > TEXT_LENGTH_MAX {
        let reason = format!("its name must have 1 to {TEXT_LENGTH_MAX} bytes");
        return Err(Rejected::Invalid(what.to_owned(), reason));
    }
    Ok(())
}
