//! Names the service of logs and spans that have none. The name is stored, so that all query APIs agree on it.

use oteld_columnar::model::{AnyValue, Attributes, value_text};

use super::{DecodeError, Decoder};

/// The resource attribute that names a service.
pub(super) const SERVICE_ATTRIBUTE: &str = "service.name";

/// The labels that supply the service name, in order of precedence: `service_name`, and then the default of Loki's
/// `discover_service_name`. Stream ids depend on this list.
pub(super) const SERVICE_LABELS: [&str; 14] = [
    "service_name",
    "service",
    "app",
    "application",
    "app_name",
    "name",
    "app_kubernetes_io_name",
    "container",
    "container_name",
    "k8s_container_name",
    "component",
    "workload",
    "job",
    "k8s_job_name",
];

/// The default of the OpenTelemetry specification.
const UNKNOWN_SERVICE: &str = "unknown_service";

impl Decoder<'_> {
    /// Makes `service.name` a non-empty string. `resource` must be redacted, or this would copy a value that a rule removes.
    pub(super) fn ensure_service(&mut self, resource: &mut Attributes) -> Result<(), DecodeError> {
        if resource.get_str(SERVICE_ATTRIBUTE).is_some_and(|name| !name.is_empty()) {
            return Ok(());
        }
        let candidates = resource.iter().filter_map(|(key, value)| {
            let label = key.replace(|character: char| !character.is_ascii_alphanumeric(), "_");
            let rank = SERVICE_LABELS.iter().position(|known| *known == label)?;
            Some((rank, value_text(value))).filter(|(_, name)| !name.is_empty())
        });
        let name = candidates.min_by_key(|(rank, _)| *rank).map_or(UNKNOWN_SERVICE.into(), |(_, name)| name);
        let attribute = (self.string(SERVICE_ATTRIBUTE)?, AnyValue::String(self.string(&name)?));
        resource.0.retain(|(key, _)| &**key != SERVICE_ATTRIBUTE);
        self.push(&mut resource.0, attribute)
    }
}
