//! Requests for alerting and recording rules.

use serde::Deserialize;
use serde_json::Value;

use super::{Client, ClientError};
use oteld_api::admin::ChangeResponse;
use oteld_api::rules::{CHANGE_RULES_PATH, ChangeRules, GroupStatus};

#[derive(Deserialize)]
struct RulesResponse {
    data: Groups,
}

#[derive(Deserialize)]
struct Groups {
    groups: Vec<GroupStatus>,
}

impl Client {
    /// Lists the rule groups of the tenant with their active alerts, sorted by file and name.
    pub async fn rule_groups(&self) -> Result<Vec<GroupStatus>, ClientError> {
        Ok(self.get::<RulesResponse>("/api/v1/rules", &[]).await?.data.groups)
    }

    /// Returns whether the front is configured to send alerts.
    pub async fn has_alertmanager(&self) -> Result<bool, ClientError> {
        Ok(self.get::<Value>("/api/v1/alertmanagers", &[]).await?["data"]["activeAlertmanagers"][0]
            .is_object())
    }

    /// Loads or deletes rule files. Changes nothing if any file is invalid.
    pub async fn change_rules(&self, change: &ChangeRules) -> Result<ChangeResponse, ClientError> {
        self.post(CHANGE_RULES_PATH, change).await
    }
}
