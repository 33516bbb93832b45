//! Requests for deletions by query and retention rules.

use oteld_api::admin::ChangeResponse;
use oteld_api::admin::deletion::{
    CreatedDeletion, DELETIONS_PATH, DeleteRows, DeletionPreview, DeletionStatus, END_RULE_PATH, LIFT_PATH,
    LiftDeletions, PREVIEW_PATH,
};

use super::{Client, ClientError};

impl Client {
    /// Counts the rows that a deletion would remove. Changes nothing.
    pub async fn preview_deletion(&self, request: &DeleteRows) -> Result<DeletionPreview, ClientError> {
        self.post(PREVIEW_PATH, request).await
    }

    /// Deletes rows permanently, or adds a retention rule. A retry with the same end time returns the same id.
    pub async fn delete_rows(&self, request: &DeleteRows) -> Result<CreatedDeletion, ClientError> {
        self.post(DELETIONS_PATH, request).await
    }

    /// Lists the deletion requests and retention rules of all tenants.
    pub async fn deletions(&self) -> Result<Vec<DeletionStatus>, ClientError> {
        self.get(DELETIONS_PATH, &[]).await
    }

    /// Lifts erased deletion requests, so that their rows can be written again.
    pub async fn lift_deletions(&self, request: &LiftDeletions) -> Result<ChangeResponse, ClientError> {
        self.post(LIFT_PATH, request).await
    }

    /// Stops a retention rule from deleting further rows.
    pub async fn end_retention_rule(&self, id: u64) -> Result<ChangeResponse, ClientError> {
        self.post(&END_RULE_PATH.replace("{id}", &id.to_string()), &()).await
    }
}
