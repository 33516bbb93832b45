//! What the query engines share: errors and limits, the context of a leaf request, labels, regular expressions,
//! templates, and the vectorized operators on column batches.

pub mod error;
pub mod limits;
pub mod leaf;
pub mod footprint;
pub mod math;
pub mod text;
pub mod duration;
pub mod byte_size;
pub mod string_literal;
pub mod regexp;
pub mod labels;
pub mod label_value;
pub mod timeline;
pub mod template;
pub mod vectorized;
pub mod text_search;
pub mod subquery;
pub mod union;
pub mod own_series;
pub mod versions;
pub mod changes;

pub use error::{QueryError, QueryErrorKind};
pub use leaf::{LeafContext, Merge};
pub use limits::Limits;
