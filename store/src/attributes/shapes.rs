//! Builds the prefix tree of attribute key sequences during encoding.

use foldhash::{HashMap, HashMapExt};

use crate::column::values;
use crate::model::{AnyValue, Attributes};

/// Builder of an attribute table: the key prefix tree, value columns and rows added so far.
#[derive(Debug)]
pub(crate) struct Shapes<'a> {
    pub(crate) columns: Vec<Column<'a>>,
    pub(super) nodes: Vec<Node>,
    /// For each row, the index in `nodes` of the prefix tree node that represents the row's attribute keys.
    pub(super) rows: Vec<u32>,
    column_of: HashMap<(&'a str, u8), u32>,
    node_of: HashMap<(u32, u32), u32>,
}

/// All attribute values with the same key and type, in row order.
#[derive(Debug)]
pub(crate) struct Column<'a> {
    pub(crate) key: &'a str,
    pub(crate) code: u8,
    pub(crate) values: Vec<&'a AnyValue>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Node {
    pub(super) parent: u32,
    pub(super) column: u32,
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

impl<'a> Shapes<'a> {
    pub(crate) fn push(&mut self, row: &'a Attributes) {
        let mut at = 0;
        for (key, value) in &row.0 {
            at = self.step(at, key, values::type_code(value));
            let column = self.nodes[at as usize].column;
            self.columns[column as usize].values.push(value);
        }
        self.rows.push(at);
    }

    /// Returns the child of node `from` for a key and type code, creating it if needed. Tries the most
    /// recently followed child first.
    fn step(&mut self, from: u32, key: &'a str, code: u8) -> u32 {
        let next = self.nodes[from as usize].next;
        if next != 0 {
            let column = &self.columns[self.nodes[next as usize].column as usize];
            if column.code == code && column.key == key {
                return next;
            }
        }
        let columns = &mut self.columns;
        let column = *self.column_of.entry((key, code)).or_insert_with(|| {
            columns.push(Column { key, code, values: Vec::new() });
            columns.len() as u32 - 1
        });
        let nodes = &mut self.nodes;
        let node = *self.node_of.entry((from, column)).or_insert_with(|| {
            nodes.push(Node { parent: from, column, next: 0 });
            nodes.len() as u32 - 1
        });
        nodes[from as usize].next = node;
        node
    }
}
