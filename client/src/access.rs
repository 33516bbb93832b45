//! Requests for tokens and tenant policies.

use oteld_types::policy::TokenId;

use super::{Client, ClientError};
use oteld_api::admin::ChangeResponse;
use oteld_api::admin::access::{
    ChangeTenant, CreateToken, NewToken, REVOKE_PATH, TENANTS_PATH, TOKENS_PATH, TenantList, TokenStatus,
};

impl Client {
    /// Lists the tokens that are not revoked, including expired ones.
    pub async fn tokens(&self) -> Result<Vec<TokenStatus>, ClientError> {
        self.get(TOKENS_PATH, &[]).await
    }

    pub async fn create_token(&self, request: &CreateToken) -> Result<NewToken, ClientError> {
        self.post(TOKENS_PATH, request).await
    }

    /// Revokes a token. Succeeds if it is already revoked, and fails if it never existed.
    pub async fn revoke_token(&self, id: TokenId) -> Result<ChangeResponse, ClientError> {
        self.post(&REVOKE_PATH.replace("{id}", &id.to_string()), &()).await
    }

    pub async fn tenants(&self) -> Result<TenantList, ClientError> {
        self.get(TENANTS_PATH, &[]).await
    }

    pub async fn change_tenant(&self, change: &ChangeTenant) -> Result<ChangeResponse, ClientError> {
        self.post(TENANTS_PATH, change).await
    }
}
