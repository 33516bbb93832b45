//! Builds the prefix tree of attribute key sequences during encoding.

use foldhash::{HashMap, HashMapExt};

use crate::column::{Effort, Scalar, bytes, integers, put_varint, values};
use crate::model::Attributes;

/// Builder of an attribute table: the key prefix tree, value columns and rows added so far.
#[derive(Debug)]
pub(crate) struct Shapes<'a> {
    pub(crate) columns: Vec<Column<'a>>,
    nodes: Vec<Node>,
    /// For each row, the index in `nodes` of the prefix tree node that represents the row's attribute keys.
    rows: Vec<u32>,
    column_of: HashMap<(&'a str, u8), u32>,
    node_of: HashMap<(u32, u32), u32>,
    /// The node of the attributes that the current row has so far.
    current: u32,
}

/// All attribute values with the same key and type, in row order.
#[derive(Debug)]
pub(crate) struct Column<'a> {
    pub(crate) key: &'a str,
    pub(crate) code: u8,
    pub(crate) values: Vec<Scalar<'a>>,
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
            current: 0,
        }
    }
}

impl<'a> FromIterator<&'a Attributes> for Shapes<'a> {
    fn from_iter<I: IntoIterator<Item = &'a Attributes>>(rows: I) -> Self {
        let mut shapes = Shapes::default();
        for row in rows {
            for (key, value) in row.iter() {
                let value = Scalar::from(value);
                let column = shapes.predict(key, value.type_code());
                let column = column.unwrap_or_else(|| shapes.column(key, value.type_code()));
                shapes.push(column, value);
            }
            shapes.end_row();
        }
        shapes
    }
}

impl<'a> Shapes<'a> {
    /// Returns the index of the column for a key and type code, creating it if needed.
    pub(super) fn column(&mut self, key: &'a str, code: u8) -> u32 {
        *self.column_of.entry((key, code)).or_insert_with(|| {
            self.columns.push(Column { key, code, values: Vec::new() });
            self.columns.len() as u32 - 1
        })
    }

    /// Returns the column that most recently followed the current row's keys, if it has this key and type code.
    #[inline]
    fn predict(&self, key: &str, code: u8) -> Option<u32> {
        let next = Some(self.nodes[self.current as usize].next).filter(|next| *next != 0)?;
        let index = self.nodes[next as usize].column;
        let column = &self.columns[index as usize];
        (column.code == code && (std::ptr::eq(column.key, key) || column.key == key)).then_some(index)
    }

    /// Appends an attribute to the current row.
    #[inline]
    pub(super) fn push(&mut self, column: u32, value: Scalar<'a>) {
        self.columns[column as usize].values.push(value);
        let next = self.nodes[self.current as usize].next;
        let is_predicted = next != 0 && self.nodes[next as usize].column == column;
        self.current = if is_predicted { next } else { self.child(column) };
    }

    /// Returns the child of the current node for `column`, creating it if needed.
    fn child(&mut self, column: u32) -> u32 {
        let parent = self.current;
        let node = *self.node_of.entry((parent, column)).or_insert_with(|| {
            self.nodes.push(Node { parent, column, next: 0 });
            self.nodes.len() as u32 - 1
        });
        self.nodes[parent as usize].next = node;
        node
    }

    #[inline]
    pub(super) fn end_row(&mut self) {
        self.rows.push(std::mem::take(&mut self.current));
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
            values::encode(out, effort, &column.values);
        }
    }
}
