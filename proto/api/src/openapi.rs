//! Generates the OpenAPI 3.1 document of oteld's own API from its request and response types.

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};

use crate::admin::backup::{self, SEGMENT_TYPE};
use crate::admin::{self, ChangeResponse, access, deletion, objects, sampling, settings};
use crate::{analysis, data, doctor, export, rules, saved, search, services, sign_in, usage};

const JSON: &str = "application/json";

/// Returns the document. The Prometheus, Loki, Tempo, Jaeger and OTLP APIs have specifications of their own.
pub fn document() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });
    let mut api =
        Builder { schemas: settings.into_generator(), paths: Map::new(), tag: "", has_tenant: false };
    add_data(&mut api);
    add_analysis(&mut api);
    add_console(&mut api);
    add_alerting(&mut api);
    add_cluster(&mut api);
    add_storage(&mut api);
    add_backup(&mut api);
    add_access(&mut api);
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "oteld",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "The API on the query port (8081 by default), apart from the Prometheus, Loki, Tempo and Jaeger APIs.",
        },
        "paths": api.paths,
        "security": [{ "bearer": [] }, { "basic": [] }, {}],
        "components": {
            "schemas": api.schemas.take_definitions(true),
            "securitySchemes": {
                "bearer": { "type": "http", "scheme": "bearer" },
                "basic": { "type": "http", "scheme": "basic", "description": "The password is the token." },
            },
        },
    })
}

fn add_data(api: &mut Builder) {
    use data::{LogParameters, MetricParameters, SpanParameters};
    api.tag = "node";
    api.get::<data::Health>(data::HEALTH_PATH, "Get the readiness of this node").also_with_status("503");
    api.get::<data::Listeners>(data::LISTENERS_PATH, "Get the OTLP port of this node");
    api.get::<Value>(data::OPENAPI_PATH, "Get this document");
    (api.tag, api.has_tenant) = ("data", true);
    api.get::<data::Spans>(data::SPANS_PATH, "List the newest spans").query::<SpanParameters>();
    api.get::<data::Traces>(data::TRACES_PATH, "Search traces").query::<SpanParameters>();
    api.get::<data::Spans>(data::TRACE_PATH, "Get the spans of a trace");
    api.get::<data::Logs>(data::LOGS_PATH, "Search logs").query::<LogParameters>();
    api.get::<data::Metrics>(data::METRICS_PATH, "List or query metrics").query::<MetricParameters>();
    let page = api.get::<()>(export::EXPORT_PATH, "Export rows").query::<export::ExportParameters>().value;
    page["responses"]["200"] = json!({
        "description": "A page of OTLP. The header Oteld-Next-Cursor continues the export",
        "content": { export::JSON_LINES_TYPE: {}, export::PROTOBUF_TYPE: {} },
    });
}

fn add_analysis(api: &mut Builder) {
    use analysis::{AnomalyParameters, ErrorParameters, SimilarParameters};
    (api.tag, api.has_tenant) = ("analysis", true);
    api.get::<analysis::SimilarTraces>(analysis::SIMILAR_PATH, "Find similar traces")
        .query::<SimilarParameters>();
    api.get::<analysis::Breakdown>(analysis::BREAKDOWN_PATH, "Get the critical path of a trace");
    api.get::<analysis::Errors>(analysis::ERRORS_PATH, "Search and group errors").query::<ErrorParameters>();
    api.get::<analysis::Anomalies>(analysis::ANOMALIES_PATH, "Compare a window with a baseline")
        .query::<AnomalyParameters>();
    api.get::<analysis::Clues>(analysis::CLUES_PATH, "Get the likely cause of a fault, with evidence")
        .query::<analysis::ClueParameters>();
    api.get::<services::ServiceStatistics>(
        services::STATISTICS_PATH,
        "Get the rate, errors and latency of services",
    )
    .query::<services::ServiceParameters>();
    api.get::<doctor::DoctorReport>(doctor::DOCTOR_PATH, "List the problems of senders")
        .query::<doctor::DoctorParameters>();
    api.get::<crate::rollups::Rollups>(crate::rollups::ROLLUPS_PATH, "Get the state of rollups");
    api.get::<usage::Usage>(usage::USAGE_PATH, "Get the largest services, metrics and log patterns")
        .query::<usage::UsageParameters>();
}

fn add_console(api: &mut Builder) {
    (api.tag, api.has_tenant) = ("console", false);
    api.get::<sign_in::SignInMethods>(sign_in::SIGN_IN_PATH, "List the ways to sign in");
    api.post::<sign_in::SessionTokens>(sign_in::SIGN_IN_PATH, "Sign in with OpenID Connect")
        .body::<sign_in::Grant>();
    api.has_tenant = true;
    api.get::<search::Translation>(search::TRANSLATE_PATH, "Translate a search")
        .query::<search::SearchParameters>();
    api.get::<saved::SavedItems>(saved::SAVED_PATH, "List saved views and boards");
    let item = api.schemas.subschema_for::<saved::SavedItem>().into();
    api.add("put", saved::SAVED_ITEM_PATH, "Save a view or board", item).body::<saved::SaveItem>();
    api.without_content("delete", saved::SAVED_ITEM_PATH, "Delete a view or board")
        .query::<saved::DeleteParameters>();
    api.without_content("put", rules::ALERT_RULE_PATH, "Save an alerting rule").body::<rules::AlertRule>();
    api.without_content("delete", rules::ALERT_RULE_PATH, "Delete an alerting rule");
}

fn add_alerting(api: &mut Builder) {
    use crate::notifications::{self, DESTINATION_PATH, Destinations, SILENCES_PATH};
    use crate::slos;
    (api.tag, api.has_tenant) = ("rules", true);
    api.get::<Destinations>(notifications::DESTINATIONS_PATH, "List the destinations of alerts");
    api.get::<notifications::Silences>(SILENCES_PATH, "List silences");
    api.post::<notifications::Silence>(SILENCES_PATH, "Create a silence")
        .body::<notifications::CreateSilence>();
    api.without_content("delete", notifications::SILENCE_PATH, "End a silence");
    api.get::<notifications::AlertHistory>(notifications::ALERT_HISTORY_PATH, "List the episodes of alerts")
        .query::<notifications::HistoryParameters>();
    api.get::<slos::Slos>(slos::SLOS_PATH, "List SLOs");
    api.without_content("put", slos::SLO_PATH, "Save an SLO").body::<slos::SaveSlo>();
    api.without_content("delete", slos::SLO_PATH, "Delete an SLO");
    api.has_tenant = false;
    api.get::<Destinations>(notifications::ADMIN_DESTINATIONS_PATH, "List destinations with their targets");
    api.without_content("put", DESTINATION_PATH, "Save a destination")
        .body::<notifications::SaveDestination>();
    api.without_content("delete", DESTINATION_PATH, "Delete a destination");
    api.post::<ChangeResponse>(notifications::TEST_DESTINATION_PATH, "Send a test message");
}

fn add_cluster(api: &mut Builder) {
    use admin::{LAYOUTS_PATH, LOSSES_PATH, NODES_PATH, REBALANCE_PATH, SHARDS_PATH};
    (api.tag, api.has_tenant) = ("cluster", false);
    api.get::<admin::ClusterStatus>(admin::CLUSTER_STATUS_PATH, "Get the health of the cluster");
    api.change::<admin::RecoverMeta>(admin::RECOVERY_PATH, "Force a new meta group");
    api.get::<Vec<admin::NodeStatus>>(NODES_PATH, "List nodes");
    api.change::<admin::ChangeNode>(&format!("{NODES_PATH}/{{name}}"), "Drain, activate or remove a node");
    api.get::<Vec<admin::ShardStatus>>(SHARDS_PATH, "List shards");
    api.get::<Vec<admin::ShardComparison>>(admin::COMPARE_PATH, "Compare replicas")
        .query::<admin::CompareParameters>();
    api.change::<admin::MoveShard>(&format!("{SHARDS_PATH}/{{shard}}/move"), "Move a replica");
    api.change::<admin::ChangeReplicas>(admin::REPLICAS_PATH, "Change the replication factor");
    api.get::<Vec<admin::ShardLayout>>(LAYOUTS_PATH, "List shard layouts");
    api.change::<admin::ChangeShardCount>(LAYOUTS_PATH, "Change the shard count or the widths of tenants");
    api.get::<admin::RebalanceStatus>(REBALANCE_PATH, "Get the state of rebalancing");
    api.change::<admin::ChangeRebalance>(REBALANCE_PATH, "Control rebalancing");
    api.get::<Vec<admin::LostShard>>(LOSSES_PATH, "List shards without a quorum");
    api.change::<admin::AcceptLoss>(LOSSES_PATH, "Recover shards without a quorum");
}

fn add_storage(api: &mut Builder) {
    use admin::{ORPHANS_PATH, OrphanedObjects, RETENTION_PATH};
    (api.tag, api.has_tenant) = ("storage", false);
    api.get::<Vec<admin::StorageStatus>>(admin::STORAGE_PATH, "Get storage usage");
    api.get::<Vec<admin::RetentionStatus>>(RETENTION_PATH, "List retention periods");
    api.change::<admin::ChangeRetention>(RETENTION_PATH, "Change a retention period");
    api.get::<usage::ClusterUsage>(usage::CLUSTER_USAGE_PATH, "Get the sizes of tenants");
    api.post::<usage::SizeLimitEffect>(usage::SIZE_LIMIT_PATH, "Change or preview a size limit")
        .body::<usage::ChangeSizeLimit>();
    api.change::<admin::ConfirmTime>(admin::CONFIRM_TIME_PATH, "Confirm the time for retention");
    api.get::<Vec<deletion::DeletionStatus>>(deletion::DELETIONS_PATH, "List deletions and retention rules");
    api.post::<deletion::CreatedDeletion>(deletion::DELETIONS_PATH, "Delete rows by query")
        .body::<deletion::DeleteRows>();
    api.post::<deletion::DeletionPreview>(deletion::PREVIEW_PATH, "Count the rows of a deletion")
        .body::<deletion::DeleteRows>();
    api.change::<deletion::LiftDeletions>(deletion::LIFT_PATH, "Lift erased deletions");
    api.post::<ChangeResponse>(deletion::END_RULE_PATH, "Remove a retention rule");
    api.get::<Vec<sampling::SamplingStatus>>(sampling::SAMPLING_PATH, "List sampling policies");
    api.change::<sampling::ChangeSampling>(sampling::SAMPLING_PATH, "Replace a sampling policy");
    api.get::<Vec<OrphanedObjects>>(ORPHANS_PATH, "List orphaned objects");
    api.post::<Vec<OrphanedObjects>>(ORPHANS_PATH, "Delete orphaned objects");
    api.get::<objects::ObjectInventory>(objects::OBJECTS_PATH, "List tiered objects");
    api.post::<objects::VerifiedObject>(objects::VERIFY_PATH, "Verify a tiered object")
        .body::<objects::VerifyObject>();
    api.change::<objects::ForgetObjects>(objects::FORGET_PATH, "Forget lost objects");
}

fn add_backup(api: &mut Builder) {
    use backup::{ExportSegments, ExportedSegments, RestoreParameters, SNAPSHOTS_PATH};
    (api.tag, api.has_tenant) = ("backup", false);
    let snapshot = format!("{SNAPSHOTS_PATH}/{{node}}/{{id}}");
    let file = json!({ SEGMENT_TYPE: {} });
    api.get::<backup::BackupSources>(backup::SOURCES_PATH, "Plan a backup")
        .query::<backup::SourcesParameters>();
    api.post::<backup::StoreSnapshot>(SNAPSHOTS_PATH, "Take a snapshot").body::<backup::TakeSnapshot>();
    api.post::<ExportedSegments>(&snapshot, "Export segments").body::<ExportSegments>();
    let download = api.get::<()>(&format!("{snapshot}/{{segment}}"), "Download a segment file");
    download.value["responses"]["200"]["content"] = file.clone();
    api.post::<()>(&format!("{snapshot}/release"), "Release a snapshot");
    api.post::<()>(backup::COMPLETED_PATH, "Record a completed backup").body::<backup::CompletedBackup>();
    api.post::<settings::ExportedSettings>(settings::EXPORT_SETTINGS_PATH, "Export the settings");
    api.post::<settings::RestoredSettings>(settings::RESTORE_SETTINGS_PATH, "Restore settings")
        .body::<settings::RestoreSettings>();
    let restore = api.post::<backup::RestoreProgress>(backup::RESTORE_PATH, "Restore a segment file");
    let restore = restore.query::<RestoreParameters>().value;
    restore["requestBody"] = json!({ "required": true, "content": file });
    restore["responses"]["200"]["description"] = "One JSON object per line".into();
}

fn add_access(api: &mut Builder) {
    use access::{TENANTS_PATH, TOKENS_PATH};
    (api.tag, api.has_tenant) = ("access", false);
    api.get::<Vec<access::TokenStatus>>(TOKENS_PATH, "List tokens");
    api.post::<access::NewToken>(TOKENS_PATH, "Create a token").body::<access::CreateToken>();
    api.post::<ChangeResponse>(access::REVOKE_PATH, "Revoke a token");
    api.get::<access::TenantList>(TENANTS_PATH, "List the policies and usage of tenants");
    api.change::<access::ChangeTenant>(TENANTS_PATH, "Replace the limits and redaction rules of a tenant");
    api.tag = "rules";
    api.change::<crate::rules::ChangeRules>(crate::rules::CHANGE_RULES_PATH, "Load or delete rule files");
}

struct Builder {
    schemas: SchemaGenerator,
    paths: Map<String, Value>,
    /// The tag of the next operations, and whether they take the tenant header.
    tag: &'static str,
    has_tenant: bool,
}

/// An operation object under construction.
struct Operation<'a> {
    schemas: &'a mut SchemaGenerator,
    value: &'a mut Value,
}

impl Builder {
    fn get<Response: JsonSchema>(&mut self, path: &str, summary: &str) -> Operation<'_> {
        let response = self.schemas.subschema_for::<Response>().into();
        self.add("get", path, summary, response)
    }

    fn post<Response: JsonSchema>(&mut self, path: &str, summary: &str) -> Operation<'_> {
        let response = self.schemas.subschema_for::<Response>().into();
        self.add("post", path, summary, response)
    }

    fn change<Body: JsonSchema>(&mut self, path: &str, summary: &str) {
        self.post::<ChangeResponse>(path, summary).body::<Body>();
    }

    fn without_content(&mut self, method: &str, path: &str, summary: &str) -> Operation<'_> {
        let operation = self.add(method, path, summary, Value::Null);
        let error = operation.value["responses"]["default"].take();
        operation.value["responses"] = json!({ "204": { "description": "Success" }, "default": error });
        operation
    }

    fn add(&mut self, method: &str, path: &str, summary: &str, response: Value) -> Operation<'_> {
        let names = path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
        let mut parameters: Vec<Value> =
            names.map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } })).collect();
        if self.has_tenant {
            let schema = json!({ "type": "string", "default": "default" });
            parameters.push(json!({ "name": "X-Scope-OrgID", "in": "header", "description": "The tenant.", "schema": schema }));
        }
        let error = self.schemas.subschema_for::<admin::ErrorBody>();
        let value = &mut self.paths.entry(path).or_insert(Value::Null)[method];
        *value = json!({
            "operationId": summary.to_lowercase().replace(',', "").replace(' ', "_"),
            "summary": summary,
            "tags": [self.tag],
            "parameters": parameters,
            "responses": {
                "200": { "description": "Success", "content": { JSON: { "schema": response } } },
                "default": { "description": "An error", "content": { JSON: { "schema": error } } },
            },
        });
        Operation { schemas: &mut self.schemas, value }
    }
}

impl Operation<'_> {
    /// Adds a query parameter for each field of `Parameters`.
    fn query<Parameters: JsonSchema>(self) -> Self {
        let schema = Value::from(Parameters::json_schema(self.schemas));
        let parameters = self.value["parameters"].as_array_mut().expect("every operation has a list");
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            let required =
                schema["required"].as_array().is_some_and(|names| names.iter().any(|other| other == name));
            let description = field["description"].as_str().unwrap_or_default();
            parameters.push(json!({ "name": name, "in": "query", "required": required, "description": description, "schema": field }));
        }
        self
    }

    fn body<Body: JsonSchema>(self) {
        let schema = self.schemas.subschema_for::<Body>();
        self.value["requestBody"] = json!({ "required": true, "content": { JSON: { "schema": schema } } });
    }

    /// Declares that the successful response's body also comes with an error status.
    fn also_with_status(self, status: &str) {
        let content = self.value["responses"]["200"]["content"].clone();
        self.value["responses"][status] = json!({ "description": "Not ready", "content": content });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_constant_is_documented_and_every_reference_resolves() {
        let document = document();
        let sources = [
            include_str!("admin.rs"),
            include_str!("admin/backup.rs"),
            include_str!("admin/deletion.rs"),
            include_str!("admin/objects.rs"),
            include_str!("admin/sampling.rs"),
            include_str!("admin/settings.rs"),
            include_str!("analysis.rs"),
            include_str!("data.rs"),
            include_str!("doctor.rs"),
            include_str!("export.rs"),
            include_str!("saved.rs"),
            include_str!("search.rs"),
            include_str!("sign_in.rs"),
            include_str!("usage.rs"),
        ];
        let constants = sources.iter().flat_map(|source| source.split("_PATH: &str = \"").skip(1));
        let paths: Vec<&str> = constants.filter_map(|rest| rest.split('"').next()).collect();
        assert!(paths.len() > 30);
        for path in paths {
            assert!(document["paths"][path].is_object(), "{path} is not documented");
        }
        for reference in document.to_string().split("\"$ref\":\"#").skip(1) {
            let pointer = reference.split('"').next().unwrap();
            assert!(document.pointer(pointer).is_some(), "{pointer} is not defined");
        }
    }
}
