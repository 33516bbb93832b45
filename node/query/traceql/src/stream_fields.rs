//! Resource and scope fields as vectors. A page of spans can reference thousands of streams, so a query evaluates
//! each field once per stream, and encodes it with one dictionary for all batches.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::model::{AnyValue, Stream, StreamId, service_name};
use oteld_columnar::scan::{ColumnBatch, FormatError, Vector};

use super::ast::Field;
use super::filter::has_tag;

/// The cache is cleared when its fields have this many entries in total, about 4 MiB.
const ENTRIES_MAX: usize = 1 << 15;

/// A value that depends only on a span's stream.
#[derive(Debug, PartialEq)]
pub enum StreamField {
    /// The service name, or an empty string.
    Service,
    ResourceAttribute(String),
    /// The name, version or an attribute of the instrumentation scope.
    Scope(Field),
    /// Not null if the resource matches a tag search.
    Tag {
        key: String,
        value: String,
    },
}

impl StreamField {
    fn of(&self, Stream { resource, scope, .. }: &Stream) -> Option<AnyValue> {
        match self {
            StreamField::Service => Some(service_name(resource).into()),
            StreamField::ResourceAttribute(key) => resource.attributes.field(key).map(Cow::into_owned),
            StreamField::Scope(Field::Attribute { key, .. }) => {
                scope.attributes.field(key).map(Cow::into_owned)
            }
            StreamField::Scope(Field::ScopeName) => Some(AnyValue::String(scope.name.clone())),
            StreamField::Scope(_) => Some(AnyValue::String(scope.version.clone())),
            StreamField::Tag { key, value } => has_tag(&resource.attributes, key, value).then(|| "".into()),
        }
    }
}

#[derive(Debug, Default)]
struct Dictionary {
    /// The index in `vector` of each stream's value, and of each string.
    by_stream: HashMap<StreamId, u32>,
    by_text: HashMap<Arc<str>, u32>,
    values: Vec<AnyValue>,
    /// Null, followed by `values`.
    vector: Vector,
}

/// The stream fields that a query has evaluated.
#[derive(Debug, Default)]
pub struct StreamFields(RefCell<Vec<(StreamField, Dictionary)>>);

impl StreamFields {
    /// Returns the value of `field` for each span.
    pub fn read(&self, batch: &ColumnBatch<'_>, field: StreamField) -> Result<Vector, FormatError> {
        let mut fields = self.0.borrow_mut();
        let column = batch.streams()?;
        if fields.iter().map(|(_, dictionary)| dictionary.by_stream.len()).sum::<usize>() > ENTRIES_MAX {
            fields.clear();
        }
        let position = fields.iter().position(|(other, _)| *other == field).unwrap_or_else(|| {
            fields.push((field, Dictionary::default()));
            fields.len() - 1
        });
        let (field, Dictionary { by_stream, by_text, values, vector }) = &mut fields[position];
        let mut push = |value| {
            values.push(value);
            values.len() as u32
        };
        let index = |stream: &&Arc<Stream>| {
            *by_stream.entry(stream.id).or_insert_with(|| match field.of(stream) {
                None => 0,
                Some(AnyValue::String(text)) => {
                    *by_text.entry(text).or_insert_with_key(|text| push(AnyValue::String(text.clone())))
                }
                Some(value) => push(value),
            })
        };
        let indices: Vec<u32> = column.streams.iter().map(index).collect();
        if vector.len() <= values.len() {
            *vector = Vector::from_values([None].into_iter().chain(values.iter().cloned().map(Some)));
        }
        Ok(vector.clone().gather(&indices).gather(&column.indices))
    }
}
