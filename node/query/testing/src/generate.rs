//! Random queries, attributes and streams.

use std::sync::Arc;

use oteld_columnar::model::identity::stream_id;
use oteld_columnar::model::{AnyValue, Attributes, Resource, Scope, Stream, Tenant};
use oteld_env::Random;

/// Returns a random item.
pub fn pick<T: Clone>(random: &Random, items: &[T]) -> T {
    items[random.in_range(0..items.len() as u64) as usize].clone()
}

/// Expands a grammar: replaces each `$name` in `text` with a random one of the rule's `;`-separated alternatives.
pub fn expand(random: &Random, rules: &[(&str, &str)], text: &str) -> String {
    let Some((before, rest)) = text.split_once('$') else { return text.to_owned() };
    let (name, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_lowercase()).unwrap_or(rest.len()));
    let alternatives: Vec<&str> =
        rules.iter().find(|rule| rule.0 == name).expect(name).1.split(';').collect();
    [before, &expand(random, rules, pick(random, &alternatives).trim()), &expand(random, rules, after)]
        .concat()
}

/// Returns up to `count_max` attributes of all types. Keys are rarely repeated, so that some pages have none.
pub fn attributes(random: &Random, keys: &[&str], count_max: u64) -> Attributes {
    let mut pairs: Vec<(Arc<str>, AnyValue)> = Vec::new();
    for _ in 0..random.in_range(0..count_max + 1) {
        let key = pick(random, keys);
        let value = match random.in_range(0..if key == "n" { 6 } else { 16 }) {
            0..4 => AnyValue::Int(pick(random, &[-3, 0, 1, 2, 7, 500])),
            4..6 => AnyValue::Double(pick(random, &[0.5, 2.0, 7.25])),
            6 => AnyValue::Bool(true),
            7 => pick(random, &[AnyValue::Empty, AnyValue::Array(vec!["x".into(), 7.into(), "y".into()])]),
            8 => AnyValue::KeyValues([("b", "x")].into_iter().collect()),
            _ => pick(random, &["", "x", "x", "y", "7", "2s", "1KB", "WARN", "10.0.0.1"]).into(),
        };
        if pairs.iter().all(|(other, _)| **other != *key) || random.in_range(0..10) == 0 {
            pairs.push((key.into(), value));
        }
    }
    Attributes(pairs)
}

/// Returns an incompressible attribute, which makes a segment of few rows large enough to have skip indexes.
pub fn padding(random: &Random) -> (Arc<str>, AnyValue) {
    ("padding".into(), (0..48).map(|_| format!("{:032x}", random.next_u128())).collect::<String>().into())
}

/// Returns a stream of one of three services, with random attributes.
pub fn stream(random: &Random, keys: &[&str]) -> Arc<Stream> {
    let mut resource = Resource { attributes: attributes(random, keys, 1), ..Resource::default() };
    resource.attributes.0.push(("service.name".into(), pick(random, &["x", "y", "z"]).into()));
    let scope = Scope {
        name: pick(random, &["", "x"]).into(),
        attributes: attributes(random, keys, 1),
        ..Scope::default()
    };
    let id = stream_id(&Tenant::default(), &resource, &scope);
    Arc::new(Stream { id, resource: Arc::new(resource), scope: Arc::new(scope) })
}
