//! Requests for storage usage and size limits.

use oteld_api::usage::{
    CLUSTER_USAGE_PATH, ChangeSizeLimit, ClusterUsage, SIZE_LIMIT_PATH, SizeLimitEffect, USAGE_PATH, Usage,
    UsageParameters,
};

use super::{Client, ClientError};

impl Client {
    /// Divides the stored bytes of the client's tenant among its services, metrics and log patterns.
    pub async fn usage(&self, parameters: &UsageParameters) -> Result<Usage, ClientError> {
        self.get_with(USAGE_PATH, parameters).await
    }

    /// Returns the stored bytes of every tenant.
    pub async fn cluster_usage(&self) -> Result<ClusterUsage, ClientError> {
        self.get(CLUSTER_USAGE_PATH, &[]).await
    }

    /// Sets, removes or previews the size limit of a tenant. A confirmed limit can delete data permanently.
    pub async fn change_size_limit(&self, request: &ChangeSizeLimit) -> Result<SizeLimitEffect, ClientError> {
        self.post(SIZE_LIMIT_PATH, request).await
    }
}
