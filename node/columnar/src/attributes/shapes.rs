//! Builds the prefix tree of attribute key sequences during encoding.

use std::cell::OnceCell;

use foldhash::{HashMap, HashMapExt};
use oteld_env::bound;

use super::fields::{GROUP, GROUP_MEMBERS_MAX, GROUP_PATH_BYTES_MAX, NEW_MEMBERS_MAX, TABLE_MEMBERS_MAX};
use crate::column::{Effort, RecentRows, Scalar, bytes, integers, put_varint, values};
use crate::model::{AnyValue, Attributes};

/// Builder of an attribute table: the key prefix tree, value columns and rows added so far.
#[derive(Debug)]
pub(crate) struct Shapes<'a> {
    pub(crate) columns: Vec<AttributeValues<'a>>,
    nodes: Vec<Node>,
    /// For each row, the index in `nodes` of the prefix tree node that represents the row's attribute keys.
    rows: Vec<u32>,
    column_of: HashMap<(Option<u32>, &'a str, u8), u32>,
    node_of: HashMap<(u32, u32), u32>,
    /// The number of columns that are members of a group.
    member_count: usize,
}

/// All attribute values with the same path and type, in row order.
#[derive(Debug)]
pub struct AttributeValues<'a> {
    pub(crate) key: &'a str,
    pub(crate) code: u8,
    /// For a member of a group: the column of that group, and the own path.
    pub(crate) parent: Option<u32>,
    nested_path: Option<Box<str>>,
    /// For a group: the number of columns that are its direct members.
    member_count: usize,
    pub(crate) values: Vec<Scalar<'a>>,
    /// The position of each distinct value, if encoding the table has found them.
    distinct: OnceCell<Vec<u32>>,
}

impl<'a> AttributeValues<'a> {
    /// Returns the key, after those of the enclosing groups, joined by dots.
    pub(crate) fn path(&self) -> &str {
        self.nested_path.as_deref().unwrap_or(self.key)
    }

    /// Returns false if no value is a string or contains one.
    pub(crate) fn may_have_text(&self) -> bool {
        !matches!(self.code, values::BOOL | values::INT | values::DOUBLE)
    }

    /// Visits each string in the column at least once, at any depth. A byte string counts as its text.
    pub(crate) fn for_each_string(&self, visit: &mut impl FnMut(&str)) {
        if self.may_have_text() {
            self.distinct_values().into_iter().for_each(|value| for_each_string(value, visit));
        }
    }

    /// Appends the column of values.
    pub(super) fn encode(&self, out: &mut Vec<u8>, effort: Effort) {
        if let Some(positions) = values::encode(out, effort, &self.values) {
            self.distinct.get_or_init(|| positions);
        }
    }

    /// Returns every value at least once. Few are repeated once the table has been encoded.
    pub(crate) fn distinct_values(&self) -> Vec<Scalar<'a>> {
        if let Some(positions) = self.distinct.get() {
            return positions.iter().map(|position| self.values[*position as usize]).collect();
        }
        let mut recent = RecentRows::new();
        let is_new = |(row, value): &(usize, Scalar<'a>)| {
            let key = match *value {
                Scalar::Int(number) => number as u64,
                Scalar::Bool(bit) => bit.into(),
                Scalar::Text(_) | Scalar::Double(_) | Scalar::Other(_) => return true,
            };
            recent.replace(key, *row).is_none_or(|other| self.values[other] != *value)
        };
        let mut distinct = Vec::with_capacity(self.values.len());
        distinct.extend(self.values.iter().copied().enumerate().filter(is_new).map(|(_, value)| value));
        distinct
    }
}

fn for_each_string(value: Scalar<'_>, visit: &mut impl FnMut(&str)) {
    match value {
        Scalar::Text(text) => visit(text),
        Scalar::Other(AnyValue::Bytes(_)) => visit(&value.text()),
        Scalar::Other(AnyValue::Array(values)) => {
            values.iter().for_each(|value| for_each_string(value.into(), visit))
        }
        Scalar::Other(AnyValue::KeyValues(pairs)) => {
            pairs.iter().for_each(|(_, value)| for_each_string(value.into(), visit));
        }
        _ => {}
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Node {
    parent: u32,
    column: u32,
    /// Most recently followed child node, cached to avoid a hash lookup; 0 if there is none yet.
    next: u32,
    /// Whether [`Shapes::node_of`] has the children. Keys in random order create long chains of nodes with only one.
    is_indexed: bool,
}

impl Default for Shapes<'_> {
    fn default() -> Self {
        Shapes {
            columns: Vec::new(),
            nodes: vec![Node::default()],
            rows: Vec::new(),
            column_of: HashMap::new(),
            node_of: HashMap::new(),
            member_count: 0,
        }
    }
}

impl<'a> FromIterator<&'a Attributes> for Shapes<'a> {
    fn from_iter<I: IntoIterator<Item = &'a Attributes>>(rows: I) -> Self {
        let mut shapes = Shapes::default();
        for row in rows {
            let mut shape = Shapes::EMPTY;
            for (key, value) in row.iter() {
                let value = Scalar::from(value);
                let column = shapes.extend_shape(&mut shape, None, key, value.type_code());
                shapes.columns[column].values.push(value);
            }
            shapes.push_row(shape);
        }
        shapes
    }
}

impl<'a> Shapes<'a> {
    /// The shape of a row without attributes.
    pub(crate) const EMPTY: u32 = 0;

    /// Builds a flattened table in which each row has at most one value, under the empty key.
    pub(crate) fn of_unnamed(rows: impl Iterator<Item = Option<Scalar<'a>>>) -> Self {
        let mut table = Shapes::default();
        for value in rows {
            let mut shape = Shapes::EMPTY;
            if let Some(value) = value {
                table.push_flattened(&mut shape, None, "", value);
            }
            table.push_row(shape);
        }
        table
    }

    /// Replaces the maps with groups. The result can only be encoded as a field table.
    pub(super) fn flatten(self) -> Self {
        let is_flattened = self.columns.iter().any(|column| column.code == GROUP);
        if is_flattened || self.columns.iter().all(|column| column.code != values::MAP) {
            return self;
        }
        let mut table = Shapes::default();
        let mut remaining = Vec::from_iter(self.columns.iter().map(|column| column.values.iter()));
        for node in &self.rows {
            let mut shape = Shapes::EMPTY;
            for column in self.sequence(*node) {
                let value = remaining[column as usize].next().expect("each row has the values of its shape");
                table.push_flattened(&mut shape, None, self.columns[column as usize].key, *value);
            }
            table.push_row(shape);
        }
        table
    }

    /// Appends a value to `shape` and to its column, or a map as a group and its members.
    fn push_flattened(&mut self, shape: &mut u32, parent: Option<u32>, key: &'a str, value: Scalar<'a>) {
        if let Scalar::Other(AnyValue::KeyValues(map)) = value
            && self.may_be_group(parent, key, map)
        {
            let group = self.extend_shape(shape, parent, key, GROUP);
            self.columns[group].values.push(Scalar::EMPTY);
            for (key, value) in map.iter() {
                self.push_flattened(shape, Some(group as u32), key, value.into());
            }
        } else {
            let column = self.extend_shape(shape, parent, key, value.type_code());
            self.columns[column].values.push(value);
        }
    }

    /// Returns whether the members of `map` get columns. Otherwise, the map is stored as one value.
    fn may_be_group(&self, parent: Option<u32>, key: &'a str, map: &Attributes) -> bool {
        let prefix_bytes = parent.map_or(0, |parent| self.columns[parent as usize].path().len() + 1);
        let members_max = bound("group members", GROUP_MEMBERS_MAX);
        let is_full = |group: &u32| {
            let AttributeValues { member_count, values: maps, .. } = &self.columns[*group as usize];
            *member_count >= members_max + NEW_MEMBERS_MAX * maps.len()
        };
        prefix_bytes + key.len() <= GROUP_PATH_BYTES_MAX
            && map.len() <= members_max
            && self.member_count < TABLE_MEMBERS_MAX + NEW_MEMBERS_MAX * self.rows.len()
            && (self.member_count < members_max
                || !self.column_of.get(&(parent, key, GROUP)).is_some_and(is_full))
    }

    /// Returns the shape of each row.
    pub(super) fn rows(&self) -> &[u32] {
        &self.rows
    }

    /// Returns the columns of a shape, in the order of its attributes.
    pub(super) fn sequence(&self, mut shape: u32) -> Vec<u32> {
        let mut columns = Vec::new();
        while shape != Shapes::EMPTY {
            let Node { parent, column, .. } = self.nodes[shape as usize];
            columns.push(column);
            shape = parent;
        }
        columns.reverse();
        columns
    }

    /// Appends a key and type code to `shape`, as a member of the column `group` if that is set. Returns the index of their
    /// column, which is created if needed.
    #[inline]
    pub(crate) fn extend_shape(
        &mut self,
        shape: &mut u32,
        group: Option<u32>,
        key: &'a str,
        code: u8,
    ) -> usize {
        let next = self.nodes[*shape as usize].next;
        let is_predicted = next != 0 && {
            let column = &self.columns[self.nodes[next as usize].column as usize];
            column.code == code
                && column.parent == group
                && (std::ptr::eq(column.key, key) || column.key == key)
        };
        *shape = if is_predicted { next } else { self.child(*shape, group, key, code) };
        self.nodes[*shape as usize].column as usize
    }

    /// Returns the child of the node `parent` for a column, creating both if needed.
    fn child(&mut self, parent: u32, group: Option<u32>, key: &'a str, code: u8) -> u32 {
        let column = *self.column_of.entry((group, key, code)).or_insert_with(|| {
            let nested_path = group.map(|group| [self.columns[group as usize].path(), key].join(".").into());
            if let Some(group) = group {
                self.columns[group as usize].member_count += 1;
                self.member_count += 1;
            }
            let distinct = OnceCell::new();
            self.columns.push(AttributeValues {
                key,
                code,
                parent: group,
                nested_path,
                member_count: 0,
                values: Vec::new(),
                distinct,
            });
            self.columns.len() as u32 - 1
        });
        let Node { next, is_indexed, .. } = self.nodes[parent as usize];
        let new = self.nodes.len() as u32;
        let mut node = new;
        if next != 0 {
            if !is_indexed {
                self.node_of.insert((parent, self.nodes[next as usize].column), next);
                self.nodes[parent as usize].is_indexed = true;
            }
            node = *self.node_of.entry((parent, column)).or_insert(new);
        }
        if node == new {
            self.nodes.push(Node { parent, column, ..Node::default() });
        }
        self.nodes[parent as usize].next = node;
        node
    }

    /// Appends a row. The caller appends its values to the columns of its shape.
    #[inline]
    pub(crate) fn push_row(&mut self, shape: u32) {
        self.rows.push(shape);
    }

    /// Appends the attribute table to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>, effort: Effort) {
        if self.rows.is_empty() {
            return;
        }
        put_varint(out, self.columns.len() as u64);
        if self.columns.is_empty() {
            return;
        }
        let keys: Vec<&[u8]> = self.columns.iter().map(|column| column.key.as_bytes()).collect();
        bytes::encode(out, effort, &keys);
        integers::encode(out, effort, self.columns.iter().map(|column| i64::from(column.code)));
        let nodes = &self.nodes[1..];
        put_varint(out, nodes.len() as u64);
        integers::encode(out, effort, nodes.iter().map(|node| i64::from(node.parent)));
        integers::encode(out, effort, nodes.iter().map(|node| i64::from(node.column)));
        integers::encode(out, effort, self.rows.iter().map(|node| i64::from(*node)));
        self.columns.iter().for_each(|column| column.encode(out, effort));
    }
}
