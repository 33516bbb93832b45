//! Builds the prefix tree of attribute key sequences during encoding.

use std::cell::OnceCell;

use foldhash::{HashMap, HashMapExt};

use crate::column::{Effort, RecentRows, Scalar, bytes, integers, put_varint, values};
use crate::model::Attributes;

/// Builder of an attribute table: the key prefix tree, value columns and rows added so far.
#[derive(Debug)]
pub struct Shapes<'a> {
    pub(crate) columns: Vec<Column<'a>>,
    nodes: Vec<Node>,
    /// For each row, the index in `nodes` of the prefix tree node that represents the row's attribute keys.
    rows: Vec<u32>,
    column_of: HashMap<(&'a str, u8), u32>,
    node_of: HashMap<(u32, u32), u32>,
}

/// All attribute values with the same key and type, in row order.
#[derive(Debug)]
pub(crate) struct Column<'a> {
    pub(crate) key: &'a str,
    pub(crate) code: u8,
    pub(crate) values: Vec<Scalar<'a>>,
    /// The position of each distinct value, if encoding the table has found them.
    distinct: OnceCell<Vec<u32>>,
}

impl<'a> Column<'a> {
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

#[derive(Clone, Copy, Debug, Default)]
struct Node {
    parent: u32,
    column: u32,
    /// Most recently followed child node, cached to avoid a hash lookup; 0 if there is none yet.
    next: u32,
}

impl Default for Shapes<'_> {
    fn default() -> Self {
        Shapes {
            columns: Vec::new(),
            nodes: vec![Node::default()],
            rows: Vec::new(),
            column_of: HashMap::new(),
            node_of: HashMap::new(),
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
                let column = shapes.extend_shape(&mut shape, key, value.type_code());
                shapes.columns[column].values.push(value);
            }
            shapes.push_row(shape);
        }
        shapes
    }
}

impl<'a> Shapes<'a> {
    /// The shape of a row without attributes.
    pub(super) const EMPTY: u32 = 0;

    /// Appends a key and type code to `shape`. Returns the index of their column, which is created if needed.
    #[inline]
    pub(super) fn extend_shape(&mut self, shape: &mut u32, key: &'a str, code: u8) -> usize {
        let next = self.nodes[*shape as usize].next;
        let is_predicted = next != 0 && {
            let column = &self.columns[self.nodes[next as usize].column as usize];
            column.code == code && (std::ptr::eq(column.key, key) || column.key == key)
        };
        *shape = if is_predicted { next } else { self.child(*shape, key, code) };
        self.nodes[*shape as usize].column as usize
    }

    /// Returns the child of `parent` for a key and type code, creating it if needed.
    fn child(&mut self, parent: u32, key: &'a str, code: u8) -> u32 {
        let column = *self.column_of.entry((key, code)).or_insert_with(|| {
            self.columns.push(Column { key, code, values: Vec::new(), distinct: OnceCell::new() });
            self.columns.len() as u32 - 1
        });
        let node = *self.node_of.entry((parent, column)).or_insert_with(|| {
            self.nodes.push(Node { parent, column, next: 0 });
            self.nodes.len() as u32 - 1
        });
        self.nodes[parent as usize].next = node;
        node
    }

    /// Appends a row. The caller appends its values to the columns of its shape.
    #[inline]
    pub(super) fn push_row(&mut self, shape: u32) {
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
        for column in &self.columns {
            if let Some(positions) = values::encode(out, effort, &column.values) {
                column.distinct.get_or_init(|| positions);
            }
        }
    }
}
