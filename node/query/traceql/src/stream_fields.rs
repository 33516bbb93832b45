//! The fields of TraceQL that depend only on the resource and scope of a span.

use std::borrow::Cow;
use std::sync::Arc;

use oteld_columnar::model::{AnyValue, Stream, service_name};
use oteld_columnar::scan::{Scalar, StreamField, StreamList};
use oteld_query_foundation::text::value_text;

/// The service name, or an empty string.
pub const SERVICE: StreamField<'_> = StreamField {
    kind: "traceql service",
    name: "",
    read: |stream, _| Some(service_name(&stream.resource).into()),
};

pub(super) const SCOPE_NAME: StreamField<'_> = StreamField {
    kind: "traceql scope name",
    name: "",
    read: |stream, _| Some(AnyValue::String(stream.scope.name.clone())),
};

pub(super) const SCOPE_VERSION: StreamField<'_> = StreamField {
    kind: "traceql scope version",
    name: "",
    read: |stream, _| Some(AnyValue::String(stream.scope.version.clone())),
};

pub(super) fn resource_attribute(path: &str) -> StreamField<'_> {
    StreamField {
        kind: "traceql resource attribute",
        name: path,
        read: |stream, path| stream.resource.attributes.field(path).map(Cow::into_owned),
    }
}

pub(super) fn scope_attribute(path: &str) -> StreamField<'_> {
    StreamField {
        kind: "traceql scope attribute",
        name: path,
        read: |stream, path| stream.scope.attributes.field(path).map(Cow::into_owned),
    }
}

/// Returns [`has_tag`](super::filter::has_tag) of the resource of each stream.
pub(super) fn have_tag(streams: StreamList<'_>, key: &str, wanted: &str) -> Vec<bool> {
    let tags = streams.field(StreamField { kind: "traceql tag", name: key, read: tag });
    tags.map(|tag| match tag {
        Some(Scalar::Other(AnyValue::Array(texts))) => texts.iter().any(|text| value_text(text) == wanted),
        tag => tag == Some(Scalar::Text(wanted)),
    })
}

/// Returns the text of a resource attribute, or an array of texts if the key is repeated.
fn tag(stream: &Arc<Stream>, key: &str) -> Option<AnyValue> {
    let values = stream.resource.attributes.iter().filter(|(other, _)| *other == key);
    let mut texts = Vec::from_iter(values.map(|(_, value)| AnyValue::from(&*value_text(value))));
    if texts.len() > 1 { Some(AnyValue::Array(texts)) } else { texts.pop() }
}
