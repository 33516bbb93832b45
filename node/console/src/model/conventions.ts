// The names with which senders report errors and name peers. A test compares them with proto/types/src/conventions.rs.

export const EXCEPTION_EVENT = "exception";
export const FAILURE_FLAG = "error";
export const EXCEPTION_TYPE = ["exception.type"];
export const ERROR_TYPE = ["error.type", "error.kind"];
export const ERROR_MESSAGE = ["exception.message", "error.message", "error.msg"];
export const STACK_TRACE = ["exception.stacktrace", "error.stack", "error.stack_trace"];
export const SPAN_TEXT = ["logfire.msg"];
export const EVENT_NAME = ["event.name", "name"];
export const PEER_NAME = [
  "peer.service",
  "server.service.name",
  "service.peer.name",
  "upstream_cluster.name",
  "upstream_cluster",
  "server.address",
  "net.peer.name",
  "peer.hostname",
  "network.peer.address",
];
export const DATABASE = ["db.namespace", "db.name"];
export const DATABASE_SYSTEM = ["db.system.name", "db.system"];
export const BROKER = ["messaging.system.name", "messaging.system"];
export const PROVIDER = ["gen_ai.provider.name", "gen_ai.system"];
export const PEER_LOCATION = ["upstream_address", "url.full", "http.url", "peer.address"];
export const ERROR_WORDS = ["error", "err", "eror", "severe"];
export const CRITICAL_WORDS = ["critical", "crit", "alert", "dpanic"];
export const FATAL_WORDS = ["fatal", "ftl", "emerg", "emergency", "panic"];
export const PLACEHOLDERS = ["", "-", "[]", "{}", "<nil>", "null", "undefined"];
