//! Builds a dictionary from materialized series, or from the series of other dictionaries.

use std::sync::Arc;

use foldhash::HashMap;

use super::dictionary::{Key, Term};
use super::{Dictionary, SeriesView};
use crate::column::{canonical, values};
use crate::entities::Owner;
use crate::model::{AnyValue, Series};

const UNMAPPED: u32 = u32::MAX;

/// A growing dictionary. It contains only what the added series use, so nothing of a purged tenant survives a merge.
#[derive(Debug, Default)]
pub struct DictionaryBuilder {
    dictionary: Dictionary,
    resources: Interner,
    scopes: Interner,
    metrics: Interner,
    keys: Interner,
    terms: Interner,
    /// The terms of the series that was added last.
    current: Vec<u32>,
    /// The number of series added so far, and its value when each key was last used.
    added: u64,
    key_used_at: Vec<u64>,
}

/// Caches the translation of another dictionary's numbers into those of one builder.
#[derive(Debug, Default)]
pub struct Remapping {
    resources: Vec<u32>,
    scopes: Vec<u32>,
    metrics: Vec<u32>,
    terms: Vec<u32>,
}

/// Numbers distinct byte strings in order of first use.
#[derive(Debug, Default)]
struct Interner {
    numbers: HashMap<Box<[u8]>, u32>,
    buffer: Vec<u8>,
}

impl Interner {
    /// Returns the number of the bytes that `write` appends, and whether they are new.
    fn intern(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> (u32, bool) {
        self.buffer.clear();
        write(&mut self.buffer);
        if let Some(number) = self.numbers.get(&self.buffer[..]) {
            return (*number, false);
        }
        let number = self.numbers.len() as u32;
        self.numbers.insert(self.buffer[..].into(), number);
        (number, true)
    }

    fn index<T>(&mut self, items: &mut Vec<Arc<T>>, item: &Arc<T>, write: fn(&mut Vec<u8>, &T)) -> u32 {
        if items.last().is_some_and(|last| Arc::ptr_eq(last, item)) {
            return items.len() as u32 - 1;
        }
        let (index, is_new) = self.intern(|out| write(out, item));
        items.extend(is_new.then(|| item.clone()));
        index
    }
}

#[inline]
fn translate(cache: &mut Vec<u32>, from: u32, compute: impl FnOnce(usize) -> u32) -> u32 {
    let from = from as usize;
    if cache.len() <= from {
        cache.resize(from + 1, UNMAPPED);
    }
    if cache[from] == UNMAPPED {
        cache[from] = compute(from);
    }
    cache[from]
}

impl DictionaryBuilder {
    pub fn dictionary(&self) -> &Dictionary {
        &self.dictionary
    }

    pub(crate) fn into_dictionary(self) -> Dictionary {
        self.dictionary
    }

    /// Adds the values of `series`, and returns it in this dictionary's numbers.
    pub(crate) fn add(&mut self, series: &Series) -> SeriesView<'_> {
        let Dictionary { resources, scopes, metrics, .. } = &mut self.dictionary;
        let owner = Owner {
            resource: self.resources.index(resources, &series.resource, canonical::put_resource),
            scope: self.scopes.index(scopes, &series.scope, canonical::put_scope),
            metric: self.metrics.index(metrics, &series.metric, canonical::put_metric),
        };
        self.start_series();
        for (name, value) in &series.attributes.0 {
            let term = self.term(name, value);
            self.push_term(term);
        }
        SeriesView { id: series.id, owner, terms: &self.current }
    }

    /// Same as `DictionaryBuilder::add`, for a series of the dictionary `from`. `remapping` must not be used with any
    /// other pair of dictionaries.
    pub fn import(
        &mut self,
        from: &Dictionary,
        remapping: &mut Remapping,
        view: SeriesView<'_>,
    ) -> SeriesView<'_> {
        let Dictionary { resources, scopes, metrics, .. } = &mut self.dictionary;
        let owner = Owner {
            resource: translate(&mut remapping.resources, view.owner.resource, |index| {
                self.resources.index(resources, &from.resources[index], canonical::put_resource)
            }),
            scope: translate(&mut remapping.scopes, view.owner.scope, |index| {
                self.scopes.index(scopes, &from.scopes[index], canonical::put_scope)
            }),
            metric: translate(&mut remapping.metrics, view.owner.metric, |index| {
                self.metrics.index(metrics, &from.metrics[index], canonical::put_metric)
            }),
        };
        self.start_series();
        for term in view.terms {
            let term = translate(&mut remapping.terms, *term, |index| {
                let Term { key, value, .. } = &from.terms[index];
                self.term(&from.keys[*key as usize].name, value)
            });
            self.push_term(term);
        }
        SeriesView { id: view.id, owner, terms: &self.current }
    }

    fn start_series(&mut self) {
        self.dictionary.update_hashes();
        self.current.clear();
        self.added += 1;
    }

    #[inline]
    fn push_term(&mut self, term: u32) {
        let key = self.dictionary.terms[term as usize].key as usize;
        if std::mem::replace(&mut self.key_used_at[key], self.added) == self.added {
            self.dictionary.keys[key].is_repeated = true;
        }
        self.current.push(term);
    }

    fn term(&mut self, name: &Arc<str>, value: &AnyValue) -> u32 {
        let (term, is_new) = self.terms.intern(|out| {
            // The value's encoding is self-delimiting.
            canonical::put_value(out, value);
            out.extend_from_slice(name.as_bytes());
        });
        if is_new {
            let key = self.key(name, values::type_code(value));
            let of_key = &mut self.dictionary.keys[key as usize].terms;
            self.dictionary.terms.push(Term { key, code: of_key.len() as u32, value: value.clone() });
            of_key.push(term);
        }
        term
    }

    fn key(&mut self, name: &Arc<str>, type_code: u8) -> u32 {
        let (key, is_new) = self.keys.intern(|out| {
            out.push(type_code);
            out.extend_from_slice(name.as_bytes());
        });
        if is_new {
            let new = Key { name: name.clone(), type_code, is_repeated: false, terms: Vec::new() };
            self.dictionary.keys.push(new);
            self.key_used_at.push(0);
        }
        key
    }
}
