//! The distinct resources, scopes, metrics and terms of a series table.

use std::sync::Arc;

use super::NameWords;
use super::SeriesView;
use crate::column::gather::all_indices;
use crate::column::{Effort, FormatError, Reader, Selection, bytes, integers, put_varint, values};
use crate::entities;
use crate::model::identity::resource_sort_hash;
use crate::model::{AnyValue, Attributes, Metric, Resource, Scope, Series, weight};

/// The values that series reference by index.
#[derive(Debug, Default)]
pub struct Dictionary {
    pub resources: Vec<Arc<Resource>>,
    pub scopes: Vec<Arc<Scope>>,
    pub metrics: Vec<Arc<Metric>>,
    pub keys: Vec<Key>,
    pub terms: Vec<Term>,
    /// The [`resource_sort_hash`] of each resource.
    sort_hashes: Vec<u32>,
    /// The words of each metric's name.
    name_words: Vec<NameWords>,
}

/// An attribute key. A name that is used with values of several types has one key per type.
#[derive(Debug)]
pub struct Key {
    pub name: Arc<str>,
    pub(super) type_code: u8,
    /// Whether some series has this key more than once.
    pub is_repeated: bool,
    /// The terms with this key, as indices into [`Dictionary::terms`].
    pub terms: Vec<u32>,
}

/// A distinct attribute.
#[derive(Debug)]
pub struct Term {
    pub key: u32,
    /// The position of the term in [`Key::terms`], by which encoded series reference it.
    pub(super) code: u32,
    pub value: AnyValue,
}

impl Dictionary {
    /// Materializes a series that references this dictionary.
    pub fn series(&self, view: SeriesView<'_>) -> Series {
        let attribute = |term: &u32| {
            let Term { key, value, .. } = &self.terms[*term as usize];
            (self.keys[*key as usize].name.clone(), value.clone())
        };
        Series {
            id: view.id,
            resource: self.resources[view.owner.resource as usize].clone(),
            scope: self.scopes[view.owner.scope as usize].clone(),
            metric: self.metric_of(view).clone(),
            attributes: Attributes(view.terms.iter().map(attribute).collect()),
        }
    }

    pub fn metric_of(&self, view: SeriesView<'_>) -> &Arc<Metric> {
        &self.metrics[view.owner.metric as usize]
    }

    pub fn resource_sort_hash(&self, view: SeriesView<'_>) -> u32 {
        self.sort_hashes[view.owner.resource as usize]
    }

    /// Yields the metrics whose names may consist of `words`, with their indices.
    pub fn metrics_within(&self, words: NameWords) -> impl Iterator<Item = (u32, &Arc<Metric>)> {
        let named = (0..).zip(&self.name_words).filter(move |(_, own)| words.may_include(**own));
        named.map(|(index, _)| (index, &self.metrics[index as usize]))
    }

    /// Must be called after resources or metrics were added.
    #[inline]
    pub(super) fn update_hashes(&mut self) {
        let new = &self.resources[self.sort_hashes.len()..];
        self.sort_hashes.extend(new.iter().map(|resource| resource_sort_hash(resource)));
        let new = &self.metrics[self.name_words.len()..];
        self.name_words.extend(new.iter().map(|metric| NameWords::of(&metric.name)));
    }

    /// Estimates the memory usage of a freshly decoded dictionary in bytes. Values that have since been cloned count
    /// only in part.
    pub fn memory_bytes(&self) -> usize {
        fn of_list<T>(list: &Vec<T>, heap_bytes: impl Fn(&T) -> usize) -> usize {
            list.capacity() * size_of::<T>() + list.iter().map(heap_bytes).sum::<usize>()
        }
        of_list(&self.resources, weight::share_of_resource)
            + of_list(&self.scopes, weight::share_of_scope)
            + of_list(&self.metrics, weight::share_of_metric)
            + of_list(&self.keys, |key| weight::share(&key.name, 0) + size_of_val(&*key.terms))
            + of_list(&self.terms, |term| weight::share_of_value(&term.value))
            + size_of_val(&*self.sort_hashes)
            + size_of_val(&*self.name_words)
    }

    /// Appends the dictionary. Terms are stored by key, so decoding renumbers them.
    pub fn encode(&self, out: &mut Vec<u8>, effort: Effort) {
        fn borrow<T>(items: &[Arc<T>]) -> Vec<&T> {
            items.iter().map(|item| &**item).collect()
        }
        for count in [self.resources.len(), self.scopes.len(), self.metrics.len(), self.keys.len()] {
            put_varint(out, count as u64);
        }
        entities::encode_resources(out, effort, &borrow(&self.resources));
        entities::encode_scopes(out, effort, &borrow(&self.scopes));
        entities::encode_metrics(out, effort, &borrow(&self.metrics));
        bytes::encode(out, effort, &self.keys.iter().map(|key| key.name.as_bytes()).collect::<Vec<_>>());
        integers::encode(out, effort, self.keys.iter().map(|key| i64::from(key.type_code)));
        integers::encode(out, effort, self.keys.iter().map(|key| i64::from(key.is_repeated)));
        integers::encode(out, effort, self.keys.iter().map(|key| key.terms.len() as i64));
        for key in &self.keys {
            let of_key: Vec<_> =
                key.terms.iter().map(|term| (&self.terms[*term as usize].value).into()).collect();
            values::encode(out, effort, &of_key);
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        let [resources, scopes, metrics, keys] =
            [reader.count()?, reader.count()?, reader.count()?, reader.count()?];
        let mut dictionary = Dictionary {
            resources: entities::decode_resources(reader, resources)?,
            scopes: entities::decode_scopes(reader, scopes)?,
            metrics: entities::decode_metrics(reader, metrics)?,
            ..Dictionary::default()
        };
        dictionary.update_hashes();
        let names = bytes::decode_strings(reader, &Selection::all(keys))?;
        let type_codes = all_indices(reader, keys, usize::from(values::TYPES))?;
        let repeated = all_indices(reader, keys, 2)?;
        let counts = integers::decode_u64(reader, &Selection::all(keys))?;
        for (index, name) in names.into_iter().enumerate() {
            let type_code = type_codes[index] as u8;
            let count = reader.check_count(counts[index])?;
            let key = index as u32;
            let first = dictionary.terms.len() as u32;
            let of_key = values::decode(reader, type_code, &Selection::all(count))?;
            dictionary.terms.extend((0..).zip(of_key).map(|(code, value)| Term { key, code, value }));
            let terms = (first..dictionary.terms.len() as u32).collect();
            dictionary.keys.push(Key { name, type_code, is_repeated: repeated[index] == 1, terms });
        }
        dictionary.terms.shrink_to_fit();
        Ok(dictionary)
    }
}
