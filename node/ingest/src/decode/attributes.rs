//! Attribute values, resources and scopes (opentelemetry/proto/common/v1, resource/v1).

use std::sync::Arc;

use bytes::Bytes;
use oteld_columnar::model::identity::{ResourceIds, ScopeIds};
use oteld_columnar::model::resource::{ENTITY_DESCRIPTION_KEYS, ENTITY_ID_KEYS, ENTITY_SCHEMA_URL};
use oteld_columnar::model::{AnyValue, Attributes, Resource, Scope, Signal, Stream};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::malformed::otlp_items;
use super::wire::Reader;
use super::{ARC_BYTES, DecodeError, Decoder, SERVICE_ATTRIBUTE, unknown};

/// Reads a `KeyValue` message and returns its key. Calls `merge_value` with each of its `AnyValue` messages.
#[inline]
pub(super) fn read_key_value<'m>(
    mut reader: Reader<'m>,
    mut merge_value: impl FnMut(Reader<'m>) -> Result<(), DecodeError>,
) -> Result<&'m [u8], DecodeError> {
    let mut name: &[u8] = &[];
    while let Some(key) = reader.key()? {
        match key.number {
            1 => name = reader.bytes(key)?,
            2 => merge_value(reader.message(key)?)?,
            3 => {
                reader.int32(key)?;
            }
            _ => reader.skip(key)?,
        }
    }
    Ok(name)
}

impl<'a> Decoder<'a> {
    /// Merges an `AnyValue` into `value`.
    pub(super) fn any_value(
        &mut self,
        value: &mut AnyValue,
        mut reader: Reader<'_>,
    ) -> Result<(), DecodeError> {
        while let Some(key) = reader.key()? {
            match key.number {
                1 => *value = AnyValue::String(self.read_string(&mut reader, key)?),
                2 => *value = AnyValue::Bool(reader.bool(key)?),
                3 => *value = AnyValue::Int(reader.varint(key)? as i64),
                4 => *value = AnyValue::Double(reader.double(key)?),
                5 => {
                    let mut values = match std::mem::take(value) {
                        AnyValue::Array(values) => values,
                        _ => Vec::new(),
                    };
                    self.array(&mut values, reader.message(key)?)?;
                    *value = AnyValue::Array(values);
                }
                6 => {
                    let mut values = match std::mem::take(value) {
                        AnyValue::KeyValues(values) => values,
                        _ => Attributes::default(),
                    };
                    self.key_values(&mut values, reader.message(key)?)?;
                    *value = AnyValue::KeyValues(values);
                }
                7 => {
                    let bytes = reader.bytes(key)?;
                    self.ticket.charge(bytes.len() + ARC_BYTES)?;
                    *value = AnyValue::Bytes(Bytes::copy_from_slice(bytes));
                }
                8 => {
                    reader.int32(key)?;
                    *value = AnyValue::Empty;
                }
                _ => reader.skip(key)?,
            }
        }
        Ok(())
    }

    fn array(&mut self, values: &mut Vec<AnyValue>, mut reader: Reader<'_>) -> Result<(), DecodeError> {
        while let Some(key) = reader.key()? {
            match key.number {
                1 => {
                    let mut value = AnyValue::Empty;
                    self.any_value(&mut value, reader.message(key)?)?;
                    self.push(values, value)?;
                }
                _ => reader.skip(key)?,
            }
        }
        Ok(())
    }

    fn key_values(&mut self, values: &mut Attributes, mut reader: Reader<'_>) -> Result<(), DecodeError> {
        while let Some(key) = reader.key()? {
            match key.number {
                1 => {
                    let entry = self.entry(reader.message(key)?)?;
                    self.push(&mut values.0, entry)?;
                }
                _ => reader.skip(key)?,
            }
        }
        Ok(())
    }

    /// Appends a `KeyValue` to `attributes`, after redaction.
    pub(super) fn key_value(
        &mut self,
        attributes: &mut Attributes,
        reader: Reader<'_>,
    ) -> Result<(), DecodeError> {
        let attribute = self.entry(reader)?;
        self.push_attribute(attributes, attribute)
    }

    #[inline]
    fn entry(&mut self, reader: Reader<'_>) -> Result<(Arc<str>, AnyValue), DecodeError> {
        let mut value = AnyValue::Empty;
        let name = read_key_value(reader, |message| self.any_value(&mut value, message))?;
        let name = self.utf8(name)?;
        Ok((self.string(&name)?, value))
    }

    /// Decodes a protobuf `Resource` message and merges it into `resource`.
    pub(super) fn resource(
        &mut self,
        resource: &mut Resource,
        mut reader: Reader<'_>,
    ) -> Result<(), DecodeError> {
        while let Some(key) = reader.key()? {
            match key.number {
                1 => self.key_value(&mut resource.attributes, reader.message(key)?)?,
                2 => resource.dropped_attributes_count = reader.uint32(key)?,
                3 => {
                    let entity = self.entity_ref(reader.message(key)?)?;
                    if self.keeps_entity_refs {
                        self.push(&mut resource.entity_refs.0, entity)?;
                    }
                }
                _ => reader.skip(key)?,
            }
        }
        Ok(())
    }

    /// Decodes an `EntityRef` into an element of [`Resource::entity_refs`].
    fn entity_ref(&mut self, mut reader: Reader<'_>) -> Result<(Arc<str>, AnyValue), DecodeError> {
        let mut schema_url = self.empty_string.clone();
        let mut entity_type = self.empty_string.clone();
        let mut id_keys = Vec::new();
        let mut description_keys = Vec::new();
        while let Some(key) = reader.key()? {
            match key.number {
                1 => schema_url = self.read_masked(&mut reader, key)?,
                2 => entity_type = self.read_masked(&mut reader, key)?,
                3 | 4 => {
                    let name = AnyValue::String(self.read_string(&mut reader, key)?);
                    self.push(if key.number == 3 { &mut id_keys } else { &mut description_keys }, name)?;
                }
                _ => reader.skip(key)?,
            }
        }
        let fields = [
            (self.string(ENTITY_SCHEMA_URL)?, AnyValue::String(schema_url)),
            (self.string(ENTITY_ID_KEYS)?, AnyValue::Array(id_keys)),
            (self.string(ENTITY_DESCRIPTION_KEYS)?, AnyValue::Array(description_keys)),
        ];
        self.ticket.charge(size_of_val(&fields))?;
        Ok((entity_type, AnyValue::KeyValues(Attributes(fields.into()))))
    }

    /// Merges an `InstrumentationScope` into `scope`.
    pub(super) fn scope(&mut self, scope: &mut Scope, mut reader: Reader<'_>) -> Result<(), DecodeError> {
        while let Some(key) = reader.key()? {
            match key.number {
                1 => scope.name = self.read_masked(&mut reader, key)?,
                2 => scope.version = self.read_masked(&mut reader, key)?,
                3 => self.key_value(&mut scope.attributes, reader.message(key)?)?,
                4 => scope.dropped_attributes_count = reader.uint32(key)?,
                _ => reader.skip(key)?,
            }
        }
        Ok(())
    }

    /// Decodes a `ResourceMetrics`, `ResourceLogs` or `ResourceSpans`, calling `items` for each scope.
    /// Protobuf fields may come in any order, so scopes are deferred until the resource is complete, and
    /// items until their scope is.
    pub(super) fn resource_group<'m>(
        &mut self,
        signal: Signal,
        message: Reader<'m>,
        mut items: impl FnMut(&mut Self, &Origin, Vec<Reader<'m>>) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        let path = otlp_items(signal);
        self.redaction.take();
        let group = self.resource_and_scopes(message);
        let Some((mut resource, scopes)) = self.isolate(group, message, path)? else {
            self.rejects.set_service(None);
            return Ok(());
        };
        let resource_secret = self.take_secret(0, || hash_header(message));
        // The `job` label of a series must stay the same as in Prometheus.
        if signal != Signal::Metrics {
            self.ensure_service(&mut resource.attributes)?;
        }
        let ids = ResourceIds::new(self.tenant, &resource);
        let resource = Arc::new(resource);
        for message in scopes {
            self.redaction.take();
            let group = self.scope_group(message);
            let Some((scope, readers)) = self.isolate(group, message, &path[1..])? else { continue };
            let secret = self.take_secret(resource_secret, || hash_header(message));
            let origin =
                Origin { ids: ids.scope(&scope), resource: resource.clone(), scope: Arc::new(scope), secret };
            items(self, &origin, readers)?;
        }
        self.rejects.set_service(resource.attributes.get_str(SERVICE_ATTRIBUTE));
        Ok(())
    }

    /// Decodes the resource of a `ResourceMetrics`, `ResourceLogs` or `ResourceSpans`, and returns its scopes undecoded.
    fn resource_and_scopes<'m>(
        &mut self,
        mut reader: Reader<'m>,
    ) -> Result<(Resource, Vec<Reader<'m>>), DecodeError> {
        self.reject_if_unknown(&unknown::RESOURCE_GROUP, reader)?;
        let mut resource = Resource::default();
        let mut scopes = Vec::new();
        while let Some(key) = reader.key()? {
            match key.number {
                1 => self.resource(&mut resource, reader.message(key)?)?,
                2 => self.push(&mut scopes, reader.message(key)?)?,
                3 => resource.schema_url = self.read_masked(&mut reader, key)?,
                _ => reader.skip(key)?,
            }
        }
        Ok((resource, scopes))
    }

    /// Decodes the scope of a `ScopeMetrics`, `ScopeLogs` or `ScopeSpans`, and returns its items undecoded.
    fn scope_group<'m>(&mut self, mut reader: Reader<'m>) -> Result<(Scope, Vec<Reader<'m>>), DecodeError> {
        self.reject_if_unknown(&unknown::SCOPE_GROUP, reader)?;
        let mut scope = Scope::default();
        let mut items = Vec::new();
        while let Some(key) = reader.key()? {
            match key.number {
                1 => self.scope(&mut scope, reader.message(key)?)?,
                2 => self.push(&mut items, reader.message(key)?)?,
                3 => scope.schema_url = self.read_masked(&mut reader, key)?,
                _ => reader.skip(key)?,
            }
        }
        Ok((scope, items))
    }
}

/// Hashes the resource or the scope of a valid group and its schema URL, as they were sent. The items can differ in a retry.
#[cold]
fn hash_header(mut group: Reader<'_>) -> u64 {
    let mut hash = 0;
    while let Ok(Some(key)) = group.key() {
        if !matches!(key.number, 1 | 3) {
            _ = group.skip(key);
        } else if let Ok(bytes) = group.bytes(key) {
            hash = xxh3_64_with_seed(bytes, hash);
        }
    }
    hash
}

/// The resource and scope shared by a group of data points, log records or spans, with the ids derived from
/// them.
pub(super) struct Origin {
    pub(super) resource: Arc<Resource>,
    pub(super) scope: Arc<Scope>,
    pub(super) ids: ScopeIds,
    /// The [secret](Decoder::take_secret) of both, in OTLP.
    pub(super) secret: u64,
}

impl Origin {
    pub(super) fn stream(&self) -> Arc<Stream> {
        let resource = self.resource.clone();
        let scope = self.scope.clone();
        Arc::new(Stream { id: self.ids.stream(), resource, scope })
    }
}

/// Parses a trace or span id of `N` bytes. Empty input yields all zeros (absent); any other length yields
/// `None`.
pub(super) fn id<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
    if bytes.is_empty() { Some([0; N]) } else { bytes.try_into().ok() }
}
