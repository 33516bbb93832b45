// Names in queries over several tenants.

/** The label of each series and log stream, and the attribute of each span's resource, that names its tenant. */
export const TENANT_LABEL = "__tenant_id__";

export const TENANT_SEPARATOR = "|";
