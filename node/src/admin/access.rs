//! The admin API for tokens, tenant limits and redaction rules.

use std::collections::BTreeMap;

use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use oteld_api::admin::ChangeResponse;
use oteld_api::admin::access::{
    ChangeTenant, CreateToken, NewToken, REVOKE_PATH, TENANTS_PATH, TOKENS_PATH, TenantList, TenantStatus,
    TokenStatus,
};
use oteld_cluster::command::Command;
use oteld_cluster::state::ClusterState;
use oteld_query::{Limits, Restriction};
use oteld_types::policy::{Grant, HashKey, TENANT_SEPARATOR, Token, TokenId};

use super::http::ApiResult;
use crate::auth::AuditDetail;
use crate::gatherer::{AdminError, Gatherer};
use crate::tenancy::{TENANT_LENGTH_MAX, TenantView, parse_tenant, parse_tenants};

pub(super) fn router() -> Router<Gatherer> {
    Router::new()
        .route(TOKENS_PATH, get(list_tokens).post(create_token))
        .route(REVOKE_PATH, post(revoke_token))
        .route(TENANTS_PATH, get(list_tenants).post(change_tenant))
}

async fn list_tokens(State(gatherer): State<Gatherer>) -> Json<Vec<TokenStatus>> {
    let status = |(id, token): (&TokenId, &Token)| TokenStatus { id: *id, grant: token.grant.clone() };
    Json(gatherer.meta.state().policies.tokens.by_id.iter().map(status).collect())
}

async fn create_token(
    State(gatherer): State<Gatherer>,
    request: Result<Json<CreateToken>, JsonRejection>,
) -> Result<(Extension<AuditDetail>, Json<NewToken>), AdminError> {
    let CreateToken { name, tenant, all_tenants, scopes, selectors, lifetime_seconds } = request?.0;
    let is_cluster_wide = tenant.is_none() && !scopes.iter().any(|scope| scope.is_per_tenant());
    let tenant = match tenant {
        Some(list) if !all_tenants && list.contains(TENANT_SEPARATOR) => Some(check_tenants(&list)?),
        tenant => select_tenant(tenant, all_tenants || is_cluster_wide)?,
    };
    let created_unix_seconds = gatherer.env.clock.now_unix_nanos() / 1_000_000_000;
    let expires_unix_seconds =
        lifetime_seconds.map(|seconds| created_unix_seconds + u64::from(seconds.get()));
    let grant = Grant { name, tenant, scopes, selectors, created_unix_seconds, expires_unix_seconds };
    grant.validate().map_err(|error| AdminError::Invalid(error.to_string()))?;
    let restriction = Restriction::default().and_any_of(grant.selectors.clone());
    let checked = gatherer.env.tasks.blocking(move || restriction.check(&Limits::default())).await;
    checked.map_err(|error| AdminError::Invalid(error.message))?;
    let add_token = |state: &ClusterState| {
        let random = [(); 2].map(|()| gatherer.env.random.next_u128());
        let (id, secret) = state.policies.tokens.next(state.cluster.unwrap_or_default().0, random);
        let token = Box::new(Token::new(&secret, grant.clone()));
        Ok((Command::AddToken { id, token }, (id, secret)))
    };
    let (id, token) = gatherer.update(add_token).await?;
    let warnings = Vec::from_iter(gatherer.unauthenticated_nodes().await);
    let response = NewToken { token, status: TokenStatus { id, grant }, warnings };
    Ok((Extension(AuditDetail(format!("created token {id}"))), Json(response)))
}

async fn revoke_token(State(gatherer): State<Gatherer>, Path(id): Path<String>) -> ApiResult<ChangeResponse> {
    let last_id = gatherer.latest_state().await?.policies.tokens.last_id;
    let id = id.parse().ok().filter(|id| (1..=last_id).contains(id));
    let id =
        id.ok_or_else(|| AdminError::NotFound("no token has this id; see `otelctl token list`".to_owned()))?;
    gatherer.commit(Command::RemoveToken { id }).await?;
    gatherer.sync.spread().await?;
    Ok(Json(ChangeResponse { message: format!("token {id} is revoked") }))
}

async fn list_tenants(State(gatherer): State<Gatherer>) -> Json<TenantList> {
    Json(gatherer.tenants().await)
}

impl Gatherer {
    /// Returns the policies of all tenants, and their usage of the fronts that respond.
    pub(crate) async fn tenants(&self) -> TenantList {
        let report = self.gather().await;
        let mut tenants = BTreeMap::<String, TenantStatus>::new();
        let silent = report
            .state
            .current_nodes()
            .filter(|(id, node)| node.roles.front && !report.own.contains_key(id));
        let warnings = Vec::from_iter(
            silent.map(|(_, node)| format!("front {} did not respond, so its counts are missing", node.name)),
        );
        for own in report.own.into_values() {
            for (tenant, usage) in own.tenants {
                tenants.entry(tenant).or_default().usage.merge(usage);
            }
            for (tenant, counts) in own.discards {
                let status = tenants.entry(tenant).or_default();
                counts.into_iter().for_each(|count| status.add_discards(count));
            }
        }
        for (tenant, policy) in report.state.policies.by_tenant {
            tenants.entry(tenant).or_default().policy = policy;
        }
        TenantList { defaults: report.state.policies.defaults, tenants, warnings }
    }
}

async fn change_tenant(
    State(gatherer): State<Gatherer>,
    request: Result<Json<ChangeTenant>, JsonRejection>,
) -> ApiResult<ChangeResponse> {
    let ChangeTenant { tenant, all_tenants, policy, expect } = request?.0;
    let tenant = select_tenant(tenant, all_tenants)?;
    let rules = policy.redaction.clone();
    gatherer
        .env
        .tasks
        .blocking(move || rules.validate())
        .await
        .map_err(|error| AdminError::Invalid(error.to_string()))?;
    let current = gatherer.latest_state().await?.policies.get(tenant.as_deref());
    let subject = tenant.as_ref().map_or("all tenants".to_owned(), |tenant| format!("tenant {tenant}"));
    let mut message =
        format!("policy of {subject} {}", if current == policy { "unchanged" } else { "updated" });
    if current.redaction != policy.redaction {
        message += "; redaction applies to the data that arrives from now on, not to stored data";
    }
    // A repeated request waits too, because the first may have failed after its commit.
    let has_redaction = !(current.redaction.is_empty() && policy.redaction.is_empty());
    let hash_key = HashKey(gatherer.env.random.next_u128().to_le_bytes());
    let expect = expect.unwrap_or(current).into();
    let policy = policy.into();
    gatherer.commit(Command::SetTenantPolicy { tenant, expect, policy, hash_key }).await?;
    if has_redaction {
        gatherer.sync.spread().await?;
    }
    Ok(Json(ChangeResponse { message }))
}

impl Gatherer {
    /// Returns a warning if any reachable node ignores tokens.
    async fn unauthenticated_nodes(&self) -> Option<String> {
        let names = Vec::from_iter(
            self.gather().await.own.into_values().filter(|own| !own.authenticates).map(|own| own.name),
        );
        (!names.is_empty()).then(|| {
            format!("tokens are not checked on {}; set `auth.admin_token_file` there", names.join(", "))
        })
    }
}

/// A missing `tenant` must not mean all tenants by accident.
fn select_tenant(tenant: Option<String>, all_tenants: bool) -> Result<Option<String>, AdminError> {
    if tenant.is_some() == all_tenants {
        return Err(AdminError::Invalid(
            "give either --tenant (`tenant`) or --all-tenants (`all_tenants`)".to_owned(),
        ));
    }
    tenant.as_deref().map(check_tenant).transpose()
}

/// Validates a list of tenants, and returns it sorted.
fn check_tenants(list: &str) -> Result<String, AdminError> {
    let tenants = parse_tenants(list.split(TENANT_SEPARATOR));
    let tenants = tenants.map_err(|error| AdminError::Invalid(format!("invalid `tenant`: {error}")))?;
    Ok(TenantView::new(tenants, &Restriction::default()).to_string())
}

/// Validates the `tenant` field of a request.
pub(crate) fn check_tenant(name: &str) -> Result<String, AdminError> {
    match parse_tenant(name) {
        _ if name.is_empty() => Err(AdminError::Invalid("`tenant` must not be empty".to_owned())),
        Ok(_) => Ok(name.to_owned()),
        Err(_) => Err(AdminError::Invalid(format!(
            "invalid `tenant`: expected up to {TENANT_LENGTH_MAX} letters, digits and !-_.*'()"
        ))),
    }
}
