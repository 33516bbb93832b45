//! Resources and instrumentation scopes: the sources of telemetry.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::identity::StreamId;
use super::value::Attributes;

/// OTLP's `Resource`, plus the schema URL of the enclosing message, such as `ResourceLogs`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Resource {
    pub attributes: Attributes,
    pub dropped_attributes_count: u32,
    pub schema_url: Arc<str>,
    /// OTLP's `EntityRef`s, by their type. Each is a map with the keys [`ENTITY_SCHEMA_URL`], [`ENTITY_ID_KEYS`] and
    /// [`ENTITY_DESCRIPTION_KEYS`]. Like the schema URL, they do not identify a series or stream.
    #[serde(default, skip_serializing_if = "Attributes::is_empty")]
    pub entity_refs: Attributes,
}

/// The key of an entity's schema URL, a string.
pub const ENTITY_SCHEMA_URL: &str = "schema_url";
/// The key of the names of the attributes that identify an entity, an array of strings.
pub const ENTITY_ID_KEYS: &str = "id_keys";
/// The key of the names of the attributes that describe an entity, an array of strings.
pub const ENTITY_DESCRIPTION_KEYS: &str = "description_keys";

/// The resource attribute that names a service (OpenTelemetry semantic conventions).
pub const SERVICE_NAME: &str = "service.name";

/// The attribute and label that names the tenant in a query over several tenants, the same as in Mimir and Loki.
pub const TENANT_LABEL: &str = "__tenant_id__";

/// Returns a resource's `service.name`, or an empty string if it is not set. Only metrics can lack it: fronts add it to
/// the resources of logs and spans.
#[inline]
pub fn service_name(resource: &Resource) -> &str {
    resource.attributes.get_str(SERVICE_NAME).unwrap_or_default()
}

/// OTLP's `InstrumentationScope`, plus the schema URL of the enclosing message, such as `ScopeLogs`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Scope {
    pub name: Arc<str>,
    pub version: Arc<str>,
    pub attributes: Attributes,
    pub dropped_attributes_count: u32,
    pub schema_url: Arc<str>,
}

impl Scope {
    /// The scope name of streams from Loki push, all of whose resource attributes are stream labels.
    pub const LOKI_PUSH: &str = "oteld/loki-push";
}

/// A resource and a scope, by which logs and spans are grouped.
#[derive(Clone, Debug, PartialEq)]
pub struct Stream {
    pub id: StreamId,
    pub resource: Arc<Resource>,
    pub scope: Arc<Scope>,
}
