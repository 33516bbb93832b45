//! Sign-in to the console with OpenID Connect (`docs/design/security.md`).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const SIGN_IN_PATH: &str = "/api/v1/sign-in";

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SignInMethods {
    /// Null unless `oidc.client_id` is set.
    pub oidc: Option<AuthorizationRequest>,
}

/// The parameters of an authentication request that depend on the configuration (OpenID Connect Core, section 3.1.2.1).
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AuthorizationRequest {
    pub authorization_endpoint: String,
    pub client_id: String,
    pub scope: String,
}

/// A credential that the provider exchanges for tokens.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, deny_unknown_fields)]
pub enum Grant {
    Code { code: String, code_verifier: String, redirect_uri: String },
    Refresh { refresh_token: String },
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct SessionTokens {
    /// The bearer token for all other requests.
    pub id_token: String,
    pub refresh_token: Option<String>,
}
