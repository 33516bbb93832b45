//! Lists the SLOs of a tenant.

use axum::extract::State;
use axum::{Extension, Json};
use oteld_api::slos::{SloStatus, Slos};
use oteld_rules::{AlertState, Objective, RuleState};

use super::{Alerting, invalid};
use crate::edit::tenant_of;
use crate::gatherer::AdminError;
use crate::tenancy::RequestContext;

pub(super) async fn list(
    State(alerting): State<Alerting>,
    Extension(context): Extension<RequestContext>,
) -> Result<Json<Slos>, AdminError> {
    let tenant = tenant_of(&context)?;
    let catalog = alerting.catalog().await;
    let mut slos = Vec::new();
    for (id, group) in catalog.of_tenant(&tenant) {
        let Some(slo) = &group.slo else { continue };
        let objective = Objective::new(slo).map_err(invalid)?;
        let state = alerting.ruler.group_state(id);
        let alerts = state.rules.values().flat_map(RuleState::active);
        let firing = alerts.filter(|(_, alert)| alert.state() == AlertState::Firing);
        let mut firing = Vec::from_iter(firing.map(|(labels, _)| labels.get("severity").to_owned()));
        firing.sort();
        slos.push(SloStatus {
            slo: slo.clone(),
            file: id.file.clone(),
            version: catalog.version(id),
            period_seconds: (objective.period_ms / 1000) as u64,
            firing,
            is_waiting: state.rules.is_empty(),
            error: state.rules.values().find_map(RuleState::failure).map(str::to_owned),
            queries: objective.queries,
        });
    }
    slos.sort_by(|a, b| a.slo.name.cmp(&b.slo.name));
    Ok(Json(Slos { slos }))
}
