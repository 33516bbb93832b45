//! Parses the names of TraceQL intrinsics and attributes.

use crate::ast::{AttributeScope, Field};
use crate::lexer::{Token, tokens};

/// Parses a standalone field name such as `resource.service.name`, `span.x`, `.x`, `status` or `span:name`.
/// Any other text is treated as an unscoped attribute key.
pub fn parse_field(text: &str) -> Field {
    let parsed = tokens(text).ok().and_then(|tokens| match tokens.as_slice() {
        [(_, Token::Attribute { scope, key })] => Some(Field::Attribute { scope: *scope, key: key.clone() }),
        [(_, Token::Word(word))] => intrinsic(word),
        _ => None,
    });
    parsed.unwrap_or_else(|| Field::Attribute { scope: AttributeScope::Any, key: text.to_owned() })
}

/// Looks up an intrinsic by name. Returns `None` if it is unknown or unsupported.
pub(super) fn intrinsic(name: &str) -> Option<Field> {
    Some(match name {
        "name" | "span:name" => Field::Name,
        "status" | "span:status" => Field::Status,
        "statusMessage" | "span:statusMessage" => Field::StatusMessage,
        "kind" | "span:kind" => Field::Kind,
        "duration" | "span:duration" => Field::Duration,
        "span:id" => Field::SpanId,
        "span:parentID" => Field::ParentId,
        "childCount" | "span:childCount" => Field::ChildCount,
        "nestedSetLeft" | "span:nestedSetLeft" => Field::NestedSetLeft,
        "nestedSetRight" | "span:nestedSetRight" => Field::NestedSetRight,
        "nestedSetParent" | "span:nestedSetParent" => Field::NestedSetParent,
        "trace:id" => Field::TraceId,
        "trace:state" => Field::TraceState,
        "traceDuration" | "trace:duration" => Field::TraceDuration,
        "rootName" | "trace:rootName" => Field::RootName,
        "rootServiceName" | "trace:rootService" => Field::RootServiceName,
        "instrumentation:name" => Field::ScopeName,
        "instrumentation:version" => Field::ScopeVersion,
        "event:name" => Field::EventName,
        "event:timeSinceStart" => Field::EventTimeSinceStart,
        "link:spanID" => Field::LinkSpanId,
        "link:traceID" => Field::LinkTraceId,
        _ => return None,
    })
}
