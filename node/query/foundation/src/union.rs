//! Merges queries that differ only in the values of one filter, so that one scan evaluates them all.

/// A query without the values of one filter. A row passes that filter if it matches any of them.
pub trait QueryShape: PartialEq + Sized {
    type Query;
    type Value;

    /// Separates the values from a query; `None` if it has no filter that more values would widen.
    fn of(query: &Self::Query) -> Option<(Self, Vec<Self::Value>)>;

    /// Returns the query that accepts any of `values`; `None` if they cannot be combined.
    fn with_values(self, values: Vec<Self::Value>) -> Option<Self::Query>;

    /// Returns queries that together select the same rows as `queries`.
    fn merge(queries: impl Iterator<Item = Self::Query>) -> Vec<Self::Query> {
        let mut merged = Vec::new();
        let mut groups: Vec<Group<Self>> = Vec::new();
        for query in queries {
            let Some((shape, values)) = Self::of(&query) else {
                merged.push(query);
                continue;
            };
            match groups.iter_mut().find(|group| group.shape == shape) {
                Some(group) => {
                    group.values.extend(values);
                    group.queries.push(query);
                }
                None => groups.push(Group { shape, values, queries: vec![query] }),
            }
        }
        for Group { shape, values, queries } in groups {
            let union = if queries.len() > 1 { shape.with_values(values) } else { None };
            merged.extend(union.map_or(queries, |union| vec![union]));
        }
        merged
    }
}

/// The queries of one shape.
struct Group<S: QueryShape> {
    shape: S,
    values: Vec<S::Value>,
    queries: Vec<S::Query>,
}
